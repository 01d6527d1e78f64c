"""Keep the shared files in the data directory and in etcd in sync.

The *shared files*, such as the certificates and enrolment tokens, are those that an arbitrator
needs in order to take over. In etcd, a *manifest* lists them, and is rewritten by every upload.

This module only detects changes. Once a second, it builds a *marker* from the manifest's revision
and the metadata of the local files, or on a standby only that of the group key. If the marker
differs from that of the last sync, a child process does the copying (see `shared_files.py`).
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from thirdvote.certificates import files
from thirdvote.common.children.child_process import call_in_subprocess_async
from thirdvote.common.system.tasks import run_in_thread
from thirdvote.common.system.tracebacks import report_exception
from thirdvote.core.settings import GROUP_KEY_FILE, NAMES_FILE, SHARED_DIRECTORIES, TOKENS_FILE
from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.errors import UserError
from thirdvote.extras.group import file_operations
from thirdvote.extras.group.etcd import EtcdClient, EtcdError
from thirdvote.extras.group.shared_settings import can_share

# How often to check for changed files, locally and in etcd.
POLL_INTERVAL_S = 1.0

# The delay after an error, on the leader and on a standby. A change of the files ends it early.
LEADER_RETRY_S = 5.0
STANDBY_RETRY_S = 60.0

# The timeout for a child process. It takes under a second, or a few seconds on a small board.
WORKER_TIMEOUT_S = 60.0

# A value that changes whenever a shared file does, locally or in etcd.
ChangeMarker = tuple[object, ...]


class FileSynchronizer:
    """Downloads the shared files on a standby, and uploads them on the leader."""

    def __init__(self, data_dir: str, ledger: str) -> None:
        self._data_dir = Path(data_dir)
        self._ledger = ledger
        self._client = EtcdClient(parse_etcd_url(ledger))
        self._lock = asyncio.Lock()
        # The last revision seen of the manifest in etcd. `run` relies on `GroupMember` to update it
        # from the election's requests.
        self.manifest_revision = 0
        # The marker at which both sides last had the same files. None forces a sync.
        self._synced_marker: ChangeMarker | None = None
        # The term of leadership, which also selects the direction: files are downloaded while it is
        # 0, and uploaded afterwards. `LeadingProcess` sets it once it has the latest files.
        self.term = 0
        # Called with each message for the administrator, and whether it is a warning.
        self.on_message: Callable[[str, bool], object] = lambda text, is_warning: None
        # Called when etcd has all of the leader's changes.
        self.on_uploaded: Callable[[], object] = lambda: None
        # Why the last sync failed. A standby with an error is unfit to lead. On the leader, it is
        # why the others cannot get its files. `run` does not record an `EtcdError` here.
        self.error: UserError | None = None

    async def sync(self) -> None:
        """Synchronize now. Raise `EtcdError` or another `UserError` on failure."""
        async with self._lock:
            await run_in_thread(partial(self._refresh_manifest_revision, consistent=True))
            await self._sync_if_changed(await run_in_thread(self._change_marker))

    async def upload_pending(self) -> None:
        """Upload what `run` has not noticed yet. Without a change, this does not contact etcd."""
        async with self._lock:
            await self._sync_if_changed(await run_in_thread(self._change_marker))

    async def sync_while(self, may_send: Callable[[], bool]) -> bool:
        """Synchronize before a new leader votes, and retry after each `EtcdError`.

        `may_send` tells whether this arbitrator's term is still confirmed. Return False if it
        becomes false before a sync has succeeded. Errors other than `EtcdError` are raised.
        """
        while may_send():
            with suppress(EtcdError):
                await self.sync()
                return True
            await asyncio.sleep(0.1)
        return False

    async def create_missing_key(self) -> None:
        """Give a new group its key, unless it has no CA. May raise `UserError`.

        Call this after `sync_while`, which fails if the group has a key that this member lacks.
        """
        data_dir = str(self._data_dir)
        if can_share(data_dir) and not files.exists(self._data_dir / GROUP_KEY_FILE):
            target = "thirdvote.extras.group.shared_files:create_key"
            await call_in_subprocess_async(target, data_dir, timeout_s=WORKER_TIMEOUT_S)

    async def run(self) -> None:
        """Poll for changes until cancelled.

        An error does not end the loop. If it persists, `sync_while` raises it before we lead.
        """
        marker: ChangeMarker | None = None
        failed_marker: ChangeMarker | None = None
        retry_at = 0.0
        while True:
            try:
                async with self._lock:
                    marker = await run_in_thread(self._change_marker)
                    if marker != failed_marker or time.monotonic() >= retry_at:
                        await self._sync_if_changed(marker)
                        failed_marker = None
            except EtcdError:
                # `GroupMember` reports problems with etcd.
                pass
            except Exception as error:
                failed_marker = marker
                retry_at = time.monotonic() + (LEADER_RETRY_S if self.term else STANDBY_RETRY_S)
                failure = (
                    error if isinstance(error, UserError) else UserError(report_exception(error))
                )
                self._report_error(failure)
            await asyncio.sleep(POLL_INTERVAL_S)

    def _report_error(self, error: UserError) -> None:
        is_new = str(error) != str(self.error)
        self.error = error
        if is_new:
            text = error.with_hint
            if not self.term:
                text = f"this arbitrator could not take over now: {text}"
            self.on_message(text, True)

    async def _sync_if_changed(self, marker: ChangeMarker) -> None:
        if marker != self._synced_marker:
            arguments: list[object] = [str(self._data_dir), self._ledger]
            function = "fetch"
            if self.term:
                function = "share"
                arguments.append(self.term)
            target = f"thirdvote.extras.group.shared_files:{function}"
            messages = await call_in_subprocess_async(
                target, *arguments, timeout_s=WORKER_TIMEOUT_S
            )
            for message in messages:
                # The messages of a download are warnings.
                self.on_message(message, not self.term)
            await run_in_thread(partial(self._refresh_manifest_revision, consistent=False))
            # If anything changed meanwhile, even through the copying itself, sync once more.
            is_stable = await run_in_thread(self._change_marker) == marker
            self._synced_marker = marker if is_stable else None
            if self.term:
                self.on_uploaded()
        self.error = None

    def _refresh_manifest_revision(self, *, consistent: bool) -> None:
        self.manifest_revision = self._client.run(
            file_operations.read_manifest_revision(self._client.group, consistent)
        )

    def _change_marker(self) -> ChangeMarker:
        parts: list[object] = [self.term, self.manifest_revision]
        # A standby uploads nothing, so it only watches the group key, which it needs to download.
        directories = SHARED_DIRECTORIES if self.term else ()
        file_names = (TOKENS_FILE, NAMES_FILE, GROUP_KEY_FILE) if self.term else (GROUP_KEY_FILE,)
        for directory in directories:
            with suppress(OSError), os.scandir(self._data_dir / directory) as entries:
                parts += sorted(
                    _file_version(entry.name, entry.stat())
                    for entry in entries
                    if not entry.name.startswith(".")
                )
        for name in file_names:
            with suppress(OSError):
                parts.append(_file_version(name, (self._data_dir / name).stat()))
        return tuple(parts)


def _file_version(name: str, status: os.stat_result) -> tuple[str, int, int, int]:
    return name, status.st_ino, status.st_mtime_ns, status.st_size
