"""Find the guests that would lose data if this node were powered off.

A shutdown does not replicate. HA stops the node's guests and then moves them, even the stopped
ones, to another node, where they start from their last replica.
"""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Mapping

from thirdvote.core.portable.quoting import escape_unprintable
from thirdvote.core.portable.stop_wait import Answer
from thirdvote.errors import UserError
from thirdvote.node_setup.conf.cluster import parse_cluster
from thirdvote.node_setup.execution.host import Host
from thirdvote.node_setup.guests.guest_config import Guest, list_disks, parse_guests, parse_sections
from thirdvote.node_setup.guests.guest_facts import read_files
from thirdvote.node_setup.guests.guest_ha import HaManager

# A healthy /etc/pve answers at once. It hangs while Corosync forms a new ring.
READ_TIMEOUT_S = 5

# With these policies, HA migrates the guests first, or leaves them until the node returns.
_SAFE_POLICY_RE = re.compile(r"(?m)^[ \t]*ha:.*\bshutdown_policy=(migrate|freeze)\b")


def find_objection(host: Host, node_id: int) -> Answer | None:
    """Return a "no" unless the node's guests are known to lose no data in a power-off."""
    try:
        files = read_files(host, time.monotonic() + READ_TIMEOUT_S)
        if "corosync.conf" not in files:
            raise UserError("/etc/pve is not mounted")
        config = parse_cluster(files["corosync.conf"])
        others = [node.label for node in config.nodes if node.node_id != node_id]
        guests = _find_replicated_guests(files, others)
    except UserError as error:
        return Answer("no", "guests-unknown", f"its guests cannot be checked ({error})")
    if not guests:
        return None
    labels = escape_unprintable(", ".join(guest.label for guest in guests))
    return Answer("no", "guests", f"after a power-off, HA would use an older replica of {labels}")


def _find_replicated_guests(files: Mapping[str, str], others: Collection[str]) -> list[Guest]:
    """Return the replicated guests that HA would move to one of the other nodes."""
    if _SAFE_POLICY_RE.search(files.get("datacenter.cfg", "")):
        return []
    guests = parse_guests(files)
    # HA's status is left out, because an upgrade freezes the guests for only a few seconds.
    ha_files = {**files, "ha/manager_status": ""}
    managers = {
        node: HaManager(ha_files, {guest.service for guest in guests if guest.node == node})
        for node in others
    }
    storages = parse_sections(files, "storage.cfg")
    unreplicable = {storage.name for storage in storages if storage.kind != "zfspool"}
    # A disabled or failing job counts, because its replica is older still. Its target is no guide,
    # because that names the guest's own node for a while after a failover.
    replicated = {job.name.partition("-")[0] for job in parse_sections(files, "replication.cfg")}
    return [
        guest
        for guest in guests
        # This errs on the safe side if corosync.conf has another name for a node than /etc/pve.
        if guest.node not in others
        and str(guest.vmid) in replicated
        and not _has_disks_only_on(guest, unreplicable)
        and any(ha.would_move(guest.service, node) for node, ha in managers.items())
    ]


def _has_disks_only_on(guest: Guest, storages: set[str]) -> bool:
    """Return whether all disks are there. A job remains after they have moved to shared storage."""
    used = {volume.partition(":")[0] for _, volume, _ in list_disks(guest.active_settings)}
    return bool(used) and used <= storages
