"""A model of Proxmox VE's HA manager with one guest, driven by a finished simulation.

It decides where the guest runs from the nodes' quorum reports, in steps of one second. It shares no
code or constant with the voting rules.
"""

from copy import deepcopy
from dataclasses import dataclass, field, replace
from enum import StrEnum
from itertools import combinations, permutations
from math import inf

from thirdvote.sim import faults
from thirdvote.sim.corosync import OFFLINE_REPORT
from thirdvote.sim.invariants import Violation
from thirdvote.sim.schedule import (
    Heal,
    KillCorosync,
    OneWayLoss,
    PowerCut,
    PowerOn,
    Setup,
    Shutdown,
    Split,
    StopDaemon,
)

# Proxmox VE's two usual set-ups: after the pasted command, and after `pvecm qdevice setup`.
PASTED_SETUP = Setup(timeout_ms=2_500, token_ms=3_000, has_reported_timeouts=True, ha_guests=True)
PVECM_SETUP = Setup(token_ms=3_000, ha_guests=True)
USUAL_SETUPS = (PASTED_SETUP, PVECM_SETUP)

# A node renews its lock every 10 s, and the lock lasts 120 s. The watchdog resets a node 71 s after
# it loses quorum. The others take over its guests after 60 s of quorum without it.
LOCK_RENEWAL_INTERVAL_S = 10
LOCK_TTL_S = 120
WATCHDOG_TIMEOUT_S = 71
TAKEOVER_DELAY_S = 60

# Nodes copy /etc/pve if they are in contact when their finished ring has this age, or later. That
# is the worst case, in which pmxcfs has just failed to reach Corosync, and retries after 6 s.
SYNC_DELAY_S = 6

# HA started a guest 6 to 10 s after its node got quorum. The model allows half the shortest time.
START_DELAY_S = 3

# The command that an operator pastes on the node that takes over sets the version of its /etc/pve
# to the time in seconds multiplied by this factor.
VERSION_MARK_FACTOR = 1_000_000

# A fault leads to a second start of the guest within this time, or not at all.
AFTERMATH_S = 150.0

# After this much contact, nodes have formed a ring and copied /etc/pve, if no daemon stalls them.
BRIEF_REUNION_S = 10.0

# Corosync reports a loss of contact within this time.
DETECTION_S = 10.0


class GuestInvariant(StrEnum):
    """What `run_with_guest` checks in addition to the simulator's invariants."""

    GUEST = "guest"


@dataclass
class PveCopy:
    """One node's copy of /etc/pve: the guest's owner, and when each node renewed its lock."""

    owner: int
    version: int = 0
    locks: dict[int, float] = field(default_factory=dict)


class HaModel:
    """The copies of /etc/pve, and the nodes that run the guest, at the time `now`."""

    def __init__(self, outcome, owner):
        self.schedule = outcome.schedule
        self.now = -1
        self.nodes = range(1, self.schedule.setup.nodes + 1)
        self.running = {owner}
        self.copies = {node: PveCopy(owner, 0, {owner: 0.0}) for node in self.nodes}
        self.reports = dict.fromkeys(self.nodes, OFFLINE_REPORT)
        self.reported_at = dict.fromkeys(self.nodes, 0)
        self.watchdog_fed_at = dict.fromkeys(self.nodes, 0.0)
        self.last_quorate_ring = frozenset(self.nodes)
        # Since when each pair of nodes has shared a ring, and the pairs that have synchronised.
        self.met_at = dict.fromkeys(permutations(self.nodes, 2), -inf)
        self.synced_pairs = set(self.met_at)
        # The nodes whose pmxcfs has lost Corosync, and has not synchronised with any node since.
        self.restarted = set()
        self._changes = sorted(outcome.changes, key=lambda change: change.at)
        self._confirmations = list(outcome.confirmed)

    def step(self):
        self.now += 1
        while self._changes and self._changes[0].at <= self.now:
            change = self._changes.pop(0)
            self.reports[change.node] = change.report
            self.reported_at[change.node] = self.now
            if change.report == OFFLINE_REPORT:
                self.restarted.add(change.node)
        self.running -= self._find_nodes_switched_off()
        self._synchronise()
        for node in self.nodes:
            if self.reports[node].quorate:
                self._step_quorate_node(node)
        self._fence()

    def _find_nodes_switched_off(self):
        switched_off = set()
        for fault in self.schedule.faults:
            if isinstance(fault, PowerCut | Shutdown) and self.now - 1 < fault.at <= self.now:
                switched_off.add(fault.host if isinstance(fault, PowerCut) else fault.node)
        return switched_off

    def _synchronise(self):
        """Let each node adopt the newest copy of /etc/pve in its ring, if there has been time."""
        for pair in permutations(self.nodes, 2):
            if not all(self.reports[node].members >= set(pair) for node in pair):
                self.met_at.pop(pair, None)
                self.synced_pairs.discard(pair)
                continue
            has_lasted = self.now >= self.met_at.setdefault(pair, self.now) + SYNC_DELAY_S
            is_due = has_lasted and pair not in self.synced_pairs
            if is_due and have_contact(self.schedule, *pair, at=self.now):
                self.synced_pairs.add(pair)
                self.restarted -= set(pair)

        for node, other in sorted(self.synced_pairs):
            newer = self.copies[other]
            if newer.version > self.copies[node].version:
                locks = dict.fromkeys(newer.locks, self.now)
                self.copies[node] = PveCopy(newer.owner, newer.version, locks)

    def _step_quorate_node(self, node):
        ring = {other for other in self.reports[node].members if self.reports[other].members}
        # After a confirmation, the operator marks the copy of the partition that takes over.
        is_confirmed = self._confirmations and self._confirmations[0] < self.now
        if is_confirmed and not ring & self.last_quorate_ring:
            self.copies[node].version = self.now * VERSION_MARK_FACTOR
            self._confirmations = [at for at in self._confirmations if at > self.now]
        self.last_quorate_ring = ring

        # Until a node has received a newer copy, its writes hang, or its boot guard waits.
        versions = [self.copies[other].version for other in self.reports[node].members]
        if self.copies[node].version == max(versions):
            self._step_ha_manager(node, ring)

    def _step_ha_manager(self, node, ring):
        now = self.now
        copy = self.copies[node]
        quorate_for = now - self.reported_at[node]
        is_lock_expired = now > copy.locks.get(copy.owner, 0.0) + LOCK_TTL_S
        takes_over = copy.owner not in ring and quorate_for >= TAKEOVER_DELAY_S and is_lock_expired
        if takes_over:
            copy.owner = node
        if copy.owner != node:
            return

        unsynced = {other for other in ring - {node} if (node, other) not in self.synced_pairs}
        if node in self.running:
            # pmxcfs queues writes while it synchronises (pve-cluster: dfsm.c). Only a pmxcfs that
            # has yet to reach Corosync again can miss a renewal.
            takes_lock = now % LOCK_RENEWAL_INTERVAL_S == 0 and unsynced <= self.restarted
        else:
            is_own_lock_expired = now > copy.locks.get(node, -inf) + LOCK_TTL_S
            # A node cannot take a lock behind the back of a node in its own ring.
            takes_lock = is_own_lock_expired and not unsynced and quorate_for >= START_DELAY_S
        if takes_lock:
            self.running.add(node)
            copy.locks[node] = self.watchdog_fed_at[node] = now
        if takes_over or takes_lock:
            copy.version += 1
            # Corosync either delivers a change to all synchronised nodes, or fails.
            for other in ring:
                if (node, other) in self.synced_pairs:
                    self.copies[other] = deepcopy(copy)

    def _fence(self):
        """Let the watchdog reset the nodes that have stopped renewing their lock."""
        for node in tuple(self.running):
            if self.now > self.watchdog_fed_at[node] + WATCHDOG_TIMEOUT_S:
                self.running.remove(node)
                self.copies[node].locks = dict.fromkeys(self.copies[node].locks, self.now)


def have_contact(schedule, node, other, at):
    """Return whether packets pass. Corosync reports a ring for seconds after they have stopped."""
    is_split = is_dropping = False
    for fault in schedule.faults:
        if fault.at > at:
            break
        match fault:
            case Heal():
                is_split = is_dropping = False
            case Split(sides=sides):
                is_split = sum(node in side or other in side for side in sides) == 2
            case OneWayLoss(source=source, target=target):
                is_dropping |= {source, target} == {node, other}
    return at >= schedule.until or not (is_split or is_dropping)


def find_double_run(outcome, owner, until):
    """Return the seconds in which a guest that starts out on `owner` runs on several nodes."""
    model = HaModel(outcome, owner)
    seconds = []
    for _ in range(until):
        model.step()
        if len(model.running) > 1:
            seconds.append(model.now)
    return seconds


def measure_double_run_s(outcome, owner, until):
    return len(find_double_run(outcome, owner, until))


def with_aftermath(schedule):
    """Return the schedule with a repair that is late enough for the guest to start twice."""
    return replace(schedule, until=max(schedule.until, schedule.faults[-1].at + AFTERMATH_S))


def run_with_guest(schedule):
    """Run a schedule. With a usual set-up, also fail if a guest runs twice beyond the limits."""
    outcome = faults.run(schedule)
    if outcome.failure is not None or replace(schedule.setup, nodes=2) not in USUAL_SETUPS:
        return outcome
    # The simulation costs far more than the model, so each run serves for every owner.
    for owner in range(1, schedule.setup.nodes + 1):
        seconds = find_double_run(outcome, owner, int(schedule.until))
        if seconds and not is_listed_limit(outcome, before=seconds[0]):
            text = f"a guest of node {owner} runs on two nodes for {len(seconds)} s"
            failure = Violation(GuestInvariant.GUEST, seconds[0], outcome.steps, text)
            return replace(outcome, failure=failure)
    return outcome


def is_listed_limit(outcome, before):
    """Return whether the faults before this time amount to a limit in docs/recovery.md."""
    earlier = [fault for fault in outcome.schedule.faults if fault.at < before]
    if any(getattr(fault, "disk_old", False) for fault in earlier):
        return True
    for met_at, parted_at in _find_brief_reunions(outcome.schedule):
        reports = [change.report for change in outcome.changes if change.at < met_at]
        up_to_date = next((report.members for report in reversed(reports) if report.quorate), ())
        for fault in earlier:
            looks_like_shutdown = (
                isinstance(fault, StopDaemon | KillCorosync)
                and fault.node in up_to_date
                and fault.at >= met_at
            )
            is_ledger_lost = getattr(fault, "disk_lost", False)
            if fault.at <= parted_at + DETECTION_S and (looks_like_shutdown or is_ledger_lost):
                return True
    return False


def _find_brief_reunions(schedule):
    """Yield when two nodes regain contact, and when they lose it again within seconds."""
    for pair in combinations(range(1, schedule.setup.nodes + 1), 2):
        met_at = -inf
        had_contact = True
        for fault in schedule.faults:
            has_contact = have_contact(schedule, *pair, at=fault.at)
            if (has_contact and not had_contact) or isinstance(fault, PowerOn):
                met_at = fault.at
            is_parting = had_contact and (not has_contact or isinstance(fault, KillCorosync))
            if is_parting and fault.at - met_at < BRIEF_REUNION_S:
                yield met_at, fault.at
            had_contact = has_contact
