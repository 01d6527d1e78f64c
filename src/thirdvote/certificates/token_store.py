"""The file in the data directory that stores tokens and windows.

The file names the CA that its tokens belong to. After that CA is replaced, the file counts as
empty, even if some process writes the old list back. A corrupt file also counts as empty.
"""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path
from threading import RLock
from typing import Any

from thirdvote.certificates import files, server_certificates, tokens
from thirdvote.certificates.tokens import TokenList, describe_token
from thirdvote.common.storage.database import stat_signature
from thirdvote.core.settings import TOKENS_FILE
from thirdvote.errors import UserError

_DESCRIPTION = "list of tokens"


class TokenStore:
    """A thread-safe cache of the token file.

    `ca_fingerprint` identifies the CA that the tokens must belong to, by default the current one.
    """

    def __init__(self, data: Path, ca_fingerprint: str = "") -> None:
        self._data = data
        self._path = data / TOKENS_FILE
        # Without the lock, a thread could mistake another thread's write for an external change.
        self._lock = RLock()
        self._empty = TokenList(
            ca_fingerprint=ca_fingerprint or server_certificates.read_ca_fingerprint(data)
        )
        # The file's `stat` signature after our last read or write.
        self._file_signature = stat_signature(self._path)
        # Why the file could not be loaded, which makes all of its tokens invalid.
        self.load_error: UserError | None = None
        self._tokens = self._load()

    @property
    def current(self) -> TokenList:
        """The current tokens, after applying any external change to the file.

        Such a change can only revoke tokens. It cannot add any, or make a spent one usable again.
        """
        with self._lock:
            signature = stat_signature(self._path)
            if signature != self._file_signature:
                self._file_signature = signature
                unspent = {token.number for token in self._load().unspent()}
                ended = [token for token in self._tokens.issued if token.number not in unspent]
                self._tokens = self._tokens.with_revoked(ended)
            return self._tokens

    def _load(self) -> TokenList:
        self.load_error = None
        try:
            if files.exists(self._path):
                content = files.read(self._path, _DESCRIPTION, tokens.MAX_FILE_BYTES)
                stored = tokens.parse_token_file(content.decode("utf-8", "replace"))
                # Earlier versions did not record the CA.
                if stored.ca_fingerprint in ("", self._empty.ca_fingerprint):
                    return replace(stored, ca_fingerprint=self._empty.ca_fingerprint)
        except UserError as error:
            self.load_error = error
        return self._empty

    def save(self, updated: TokenList) -> None:
        """Write the list, and only then use it, so that a spent token stays spent after a crash.

        Raises:
            UserError: If the write fails, or the CA has been replaced.
        """
        with self._lock:
            server_certificates.check_ca_fingerprint(self._data, updated.ca_fingerprint)
            files.write(self._path, updated.to_text().encode(), files.KEY_MODE, _DESCRIPTION)
            self._tokens = updated
            self._file_signature = stat_signature(self._path)

    def save_restriction(self, updated: TokenList) -> None:
        """Like `save`, but for a change that only restricts access.

        The change takes effect in memory even if the write raises `UserError`.
        """
        with self._lock:
            self._tokens = updated
            self.save(updated)

    def revoke_all(self) -> None:
        """Revoke all tokens. If the write fails, delete the file, which works on a full disk.

        Raises:
            UserError: If the file cannot be deleted either.
        """
        try:
            self.save(self.current.with_revoked(self.current.issued))
        except UserError:
            with self._lock, files.translate_errors(self._path, _DESCRIPTION):
                self._path.unlink(missing_ok=True)
                self._tokens = self._empty
                self._file_signature = stat_signature(self._path)


def _open_store(data: Path) -> TokenStore:
    store = TokenStore(data)
    if store.load_error is not None:
        raise store.load_error
    return store


def close_cluster_tokens(data: Path, cluster: str) -> dict[str, Any]:
    """Handle a `close-cluster` request while the enrolment process is not running."""
    store = _open_store(data)
    stored = store.current
    if owned := stored.list_owned(cluster):
        store.save(stored.with_revoked(owned))
    return tokens.describe_cluster_close(stored, cluster, time.time(), always_open=False)


def close_dashboard_tokens(data: Path) -> dict[str, Any]:
    """Revoke the dashboard's tokens while the enrolment process is not running.

    Return what that process would respond to the same `close` request.
    """
    store = _open_store(data)
    stored = store.current
    if selected := [issued for issued in stored.issued if issued.from_dashboard]:
        store.save(stored.with_revoked(selected))
    now = time.time()
    were_open = [issued for issued in stored.issued if issued.is_open(now)]
    return {
        "closed": [],
        "tokens": [describe_token(issued) for issued in were_open if issued.from_dashboard],
        "warnings": [],
        "remaining": [describe_token(issued) for issued in were_open if not issued.from_dashboard],
        "always_open": False,
    }
