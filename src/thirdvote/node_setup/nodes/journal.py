"""Record on each node that a change is in progress, so that the next run can complete it.

A run writes a journal entry before its first change, and deletes it when it has finished or undone
everything. An entry that remains means that the run was killed, the power failed, or an undo or the
cleanup did not succeed. A run that cannot leave anything half done writes no entry.

Old backups are cleared before the entry is written. So while there is an entry, any backup holds
the state from before the unfinished change.

What the next run finds on a node determines which corosync.conf it starts from:

    no entry                   The current file. Any backups are from a finished change.
    entry, not `is_started`    The backup, if there is one, so that the unfinished edit is dropped.
    entry with `is_started`    The current file, because all nodes had loaded it.

A *run* is one invocation of `join`, `tune` or `remove`. `lock.ClusterLock` calls `begin_run` and
`end_run` around its steps.
"""

from __future__ import annotations

import json
from dataclasses import dataclass

from thirdvote.core.portable.json_encoding import to_json
from thirdvote.node_setup.conf import conf_edit
from thirdvote.node_setup.conf.corosync_conf import ConfError
from thirdvote.node_setup.execution.host import Host, read_file, run_script, try_script, write_file
from thirdvote.node_setup.nodes.certificates import DATABASE_PATH, PEM_DIRECTORY

# Only root can read this file, because it contains the receipt. `pvecm qdevice remove` deletes
# its directory.
JOURNAL_PATH = f"{PEM_DIRECTORY}.unfinished"

# The suffixes for backups of corosync.conf: from before the latest change, and, once there has
# been a second change, from before the first.
BACKUP_SUFFIX = ".before-thirdvote"
ORIGINAL_SUFFIX = ".before-thirdvote.first"

# The suffix for backups of the certificate directories. See `certificates.back_up`.
REPLACED_SUFFIX = ".replaced"

# The values of `JournalEntry.task`. Both JOIN and COPY are joins: JOIN issues a new certificate
# for all nodes, and COPY reuses the existing one.
JOIN = "join"
COPY = "copy"
TUNE = "tune"
REMOVE = "remove"

_CERTIFICATE_BACKUPS = (f"{DATABASE_PATH}{REPLACED_SUFFIX}", f"{PEM_DIRECTORY}{REPLACED_SUFFIX}")


@dataclass(frozen=True, slots=True)
class JournalEntry:
    """A change in progress. The field names are stored on the nodes as JSON keys."""

    # JOIN, COPY, TUNE or REMOVE. Empty if the entry on the node is corrupt.
    task: str
    # The arbitrator's address, except for TUNE.
    arbitrator: str = ""
    # The secret that confirms or revokes the run's certificate. See `join_common`.
    receipt: str = ""
    # Whether all nodes have loaded the new corosync.conf, and their daemons have been started or
    # stopped. From then on, the next run continues from the new state instead of the backups.
    is_started: bool = False


def read_entry(host: Host) -> JournalEntry | None:
    """Return the node's journal entry, or None. A corrupt entry is returned with an empty task."""
    content = read_file(host, JOURNAL_PATH)
    if content is None:
        return None
    try:
        return JournalEntry(**json.loads(content.decode()))
    except (ValueError, TypeError):
        return JournalEntry("")


def begin_run(host: Host, entry: JournalEntry, conf_path: str, is_resuming: bool) -> None:
    """Clear the backups of earlier changes, and write the journal entry.

    The very first backup of corosync.conf is kept, with `ORIGINAL_SUFFIX`. If `is_resuming`, a
    node that has the killed run's entry keeps all its backups.
    """
    # $1 is the journal, $2 the backup of corosync.conf, $3 and $4 are the backups of the
    # certificates, and $5 is where the very first $2 is kept.
    skip_if_unfinished = '[ -e "$1" ] || ' if is_resuming else ""
    keep_original = '[ ! -e "$2" ] || [ -e "$5" ] || mv "$2" "$5"'
    script = f'set -e; {skip_if_unfinished}{{ {keep_original}; rm -rf "$2" "$3" "$4"; }}'
    run_script(
        host,
        script,
        JOURNAL_PATH,
        *_backup_paths(conf_path),
        f"{conf_path}{ORIGINAL_SUFFIX}",
        action="deleting old backups",
    )
    write_entry(host, entry)


def is_undone(host: Host, conf_path: str) -> bool:
    """Return whether nothing is left to restore. Each undo removes the backup that it restores."""
    # $1 is the journal, $2 the backup of corosync.conf, and $3 and $4 those of the certificates.
    has_entry_and_backup = '[ -e "$1" ] && { [ -e "$2" ] || [ -e "$3" ] || [ -e "$4" ]; }'
    result = try_script(host, has_entry_and_backup, JOURNAL_PATH, *_backup_paths(conf_path))
    return result.status != 0


def _backup_paths(conf_path: str) -> list[str]:
    return [f"{conf_path}{BACKUP_SUFFIX}", *_CERTIFICATE_BACKUPS]


def write_entry(host: Host, entry: JournalEntry) -> None:
    """Replace the node's journal entry."""
    write_file(host, JOURNAL_PATH, json.dumps(to_json(entry)).encode(), 0o600)


def end_run(host: Host) -> None:
    """Delete the journal entry, placeholder backups, and parent directories that become empty.

    Backups with real content are kept.
    """
    # The arguments after the journal are the backups of the two certificate directories. An empty
    # file there is a placeholder for a directory that did not exist (see `certificates.back_up`).
    script = """
        set -e
        journal=$1
        shift
        rm -f "$journal"
        for backup in "$@"; do
            if [ -f "$backup" ]; then  # A real backup is a directory.
                rm "$backup"
            fi
        done
        parent=${journal%/*}
        rmdir "$parent" "${parent%/*}" 2> /dev/null || true
    """
    run_script(host, script, JOURNAL_PATH, *_CERTIFICATE_BACKUPS, action=f"deleting {JOURNAL_PATH}")


@dataclass(frozen=True, slots=True)
class ConfFile:
    """A node's corosync.conf, with the backup and journal entry that a killed run may have left."""

    text: str
    backup: str | None
    journal_entry: JournalEntry | None

    @property
    def is_started(self) -> bool:
        return self.journal_entry is not None and self.journal_entry.is_started

    def get_base_text(self, *, keep_edit: bool) -> str:
        """Return the text to base a change on: the killed run's backup, or the current text.

        With `keep_edit`, the backup is ignored. That is the right choice once all nodes have loaded
        the killed run's file, which `JournalEntry.is_started` records.
        """
        if self.journal_entry is None or self.backup is None or keep_edit:
            return self.text
        try:
            is_our_edit = conf_edit.differs_only_by_device(self.backup, self.text)
        except ConfError:
            return self.text
        # If anything else differs, somebody has edited the file since, and we must not lose that.
        return self.backup if is_our_edit else self.text


def read_conf_file(host: Host, path: str, source_path: str) -> ConfFile | None:
    """Read corosync.conf from `path`. Return None if it does not exist.

    The backup is next to `source_path`, the file that we edit. On Proxmox VE, that is in /etc/pve.
    """
    content = read_file(host, path)
    if content is None:
        return None
    entry = read_entry(host)
    backup = read_file(host, f"{source_path}{BACKUP_SUFFIX}") if entry is not None else None
    backup_text = None if backup is None else _decode_conf(backup)
    return ConfFile(_decode_conf(content), backup_text, entry)


def _decode_conf(content: bytes) -> str:
    return content.decode("utf-8", "surrogateescape")


def encode_conf(text: str) -> bytes:
    """Encode corosync.conf, restoring any bytes that were not valid UTF-8."""
    return text.encode("utf-8", "surrogateescape")
