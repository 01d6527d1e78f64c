"""Notice when thirdvote opens an existing database as a plain file.

Closing that descriptor releases the locks that SQLite holds on the file in other threads, so that
another process can write in the middle of a transaction. `create_private` is the safe way.
"""

import inspect
import os
import traceback
from pathlib import Path

ALLOWED = {
    # A process has one connection to each of these files, and opens it afterwards.
    "thirdvote.arbitrator.ledger.file:LedgerFile._create_file",
    "thirdvote.common.storage.database:DatabaseFile.__init__",
    "thirdvote.common.system.inode_version:read_inode_version",
    # No other thread uses an NSS database, a temporary copy, or the files that an import replaces.
    "thirdvote.certificates.files:move",
    "thirdvote.certificates.nss_read:_query",
    "thirdvote.certificates.rollover:back_up",
    "thirdvote.backup.archive:_save_and_hash",
    # A restore runs in a process of its own.
    "thirdvote.backup.restore:_replace_staged",
    # It copies the file only if SQLite has refused to read it.
    "thirdvote.backup.archive:_snapshot_database",
}

unexpected_opens = []


def record_open(event, arguments):
    """An audit hook that adds the offending function to `unexpected_opens`."""
    if event != "open":
        return
    path, _, flags = arguments
    if not str(path).endswith(".db") or flags & os.O_PATH or not os.path.exists(path):  # noqa: PTH110
        return
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        module = frame.f_globals.get("__name__", "")
        if module.startswith("tests.") and module != __name__:
            return
        if module.startswith("thirdvote.") and not module.endswith(".private_file"):
            function = f"{module}:{frame.f_code.co_qualname}"
            if function not in ALLOWED:
                unexpected_opens.append(f"{function} opens {Path(path).name}")
            return
