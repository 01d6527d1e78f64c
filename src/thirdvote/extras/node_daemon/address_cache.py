"""Store the addresses of a group of arbitrators on disk, to find its leader after a restart."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

ADDRESS_CACHE_PATH = Path("/var/lib/thirdvote-node/arbitrators.json")


class AddressCache:
    """A JSON file with the addresses, and the `host` in corosync.conf that they belong to."""

    def __init__(self, warn: Callable[[str], None], path: Path = ADDRESS_CACHE_PATH) -> None:
        self._warn = warn
        self._path = path

    def read(self, host: str) -> tuple[str, ...]:
        """Return the addresses, if a valid file was written for this `host` in corosync.conf."""
        try:
            cache = json.loads(self._path.read_bytes())
            if cache["host"] != host:
                return ()
            return tuple(map(str, cache["arbitrators"]))
        except (OSError, ValueError, KeyError, TypeError):
            return ()

    def write(self, host: str, addresses: tuple[str, ...]) -> None:
        """Replace the file atomically. A failure is only logged."""
        content = json.dumps({"host": host, "arbitrators": addresses}) + "\n"
        temporary_path = self._path.with_suffix(".new")
        try:
            self._path.parent.mkdir(mode=0o755, exist_ok=True)
            temporary_path.write_text(content, encoding="utf-8")
            temporary_path.replace(self._path)
        except OSError as error:
            self._warn(
                "the addresses of the arbitrators are forgotten at the next start: "
                f"{self._path}: {error.strerror}"
            )
