"""A stand-in for pmxcfs, the file system behind /etc/pve. It runs on a lab node, as pve-cluster.

Usage: fake_pmxcfs.py EXCHANGE_DIR

The configuration is a single fact: which node owns the guest. Each node publishes its copy in a
directory that both nodes share. When Corosync has two members and the other node has published,
the copy with the higher version wins. A node publishes nothing while the file `NAME.late` exists
there, so a test decides how long quorum precedes the synchronisation.
"""

import fcntl
import json
import os
import shutil
import socket
import sqlite3
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.e2e.lab import monitor
else:
    # This file runs as a script, so its own directory is on the path.
    import monitor

DB_DIR = Path("/var/lib/pve-cluster")
# /etc/pve is a link to MOUNT. The unit renames MOUNT to UNMOUNTED when this program has exited.
MOUNT = Path("/run/pve")
UNMOUNTED = Path("/run/pve-unmounted")
NAME = socket.gethostname()
PEER = "pve2" if NAME == "pve1" else "pve1"
POLL_INTERVAL_S = 0.25


def write_atomically(path, text):
    temporary = path.with_name(f"{path.name}.new")
    temporary.write_text(text)
    temporary.rename(path)


def track_corosync():
    """Keep `monitor.Reported` up to date, which is much cheaper than polling with a command."""
    library, _ = monitor.load_libraries()
    monitor.start_quorum_threads(library)


def synchronise(database, exchange):
    """Adopt the other node's copy if its version is higher. Return whether that node has joined."""
    try:
        version, owner = json.loads((exchange / PEER).read_text())
    except FileNotFoundError:
        return False
    update = "UPDATE tree SET version = ?, data = ? WHERE version < ?"
    database.execute(update, (version, owner, version))
    return True


def write_files(directory, owner, *, is_quorate, peer_has_joined):
    """Write the files of /etc/pve. The guest's owner comes first, as readers check it last."""
    write_atomically(directory / "owner", owner)
    lines = [
        f'"cluster": {{ "nodes": 2, "quorate": {is_quorate:d} }},',
        f'"{NAME}": {{ "online": 1 }},',
        f'"{PEER}": {{ "online": {peer_has_joined:d} }}',
    ]
    write_atomically(directory / ".members", "\n".join(["{", *lines, "}\n"]))

    # The real link is read-only without quorum. An ordinary link cannot be, so it is missing.
    local = directory / "local"
    if not is_quorate:
        local.unlink(missing_ok=True)
    elif not local.is_symlink():
        local.symlink_to(f"nodes/{NAME}")


def read_copy(database):
    return database.execute("SELECT version, data FROM tree").fetchall()[0]


def mount(database):
    (UNMOUNTED / "priv/lock").mkdir(parents=True, exist_ok=True)
    shutil.copy("/etc/corosync/corosync.conf", UNMOUNTED)
    _, owner = read_copy(database)
    write_files(UNMOUNTED, owner, is_quorate=False, peer_has_joined=False)
    UNMOUNTED.rename(MOUNT)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.sendto(b"READY=1", os.environ["NOTIFY_SOCKET"])


def main(exchange):
    with (DB_DIR / ".pmxcfs.lockfile").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        database = sqlite3.connect(DB_DIR / "config.db", timeout=60, isolation_level=None)
        mount(database)
        track_corosync()
        while True:
            if not (exchange / f"{NAME}.late").exists():
                write_atomically(exchange / NAME, json.dumps(read_copy(database)))
                is_quorate = monitor.Reported.quorate
                has_met_peer = len(monitor.Reported.members) == 2
                peer_has_joined = has_met_peer and synchronise(database, exchange)
                _, owner = read_copy(database)
                write_files(MOUNT, owner, is_quorate=is_quorate, peer_has_joined=peer_has_joined)
            time.sleep(POLL_INTERVAL_S)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
