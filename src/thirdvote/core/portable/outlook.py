"""Decide what may be promised about a cluster's next failure.

Nodes collect the `Facts` from Corosync, the arbitrator from its snapshot, and `plan` from its
options. `assess` compares them with the table `RISKS`, and every screen lays out the `Outlook`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace
from enum import Enum
from math import inf

from thirdvote.core.portable.bootstrap_command import TUNE_HINT
from thirdvote.core.portable.fault_tolerance import LMS, VoteCount
from thirdvote.core.portable.quorum_device import (
    DEFAULT_TOKEN_MS,
    Dependency,
    can_lose_several_nodes,
    describe_power_cut,
    effective_token_ms,
    format_failover_time,
    token_for_consensus_ms,
)

# HA fences a node 60 s after it last renewed its lock. It renews the lock every 10 s, but cannot do
# so during a failover, which leaves 50 s. Several survivors have only about 43 s, and can be fenced
# even within the limits below, so never call a value safe. See bench/README.md.
#
# The highest totem.token without a warning, by the number of nodes. More nodes need the default.
MAX_HA_TOKEN_MS = {2: 15_000, 3: 5_000, 4: 5_000}

# The longest forecasts without a note, for the loss of one node and of several. They exceed the
# times above because a forecast is an upper bound: 51 s for a failover that takes 41 to 44 s.
MAX_HA_FORECAST_S = 60
MAX_HA_MULTI_LOSS_FORECAST_S = 50

CANCEL_WAIT_FOR_ALL_COMMAND = "corosync-cmapctl -s quorum.cancel_wait_for_all u8 1"

HOST_NETWORK_HINT = (
    "if the arbitrator runs in a container, give it the host's network, so that the nodes connect "
    "directly: `network_mode: host` in the Compose file, `Network=host` for Podman. Its ports "
    "must be free on the host"
)
DETECT_PROXY_HINT = (
    f"to let the nodes find out which of the two it is, {TUNE_HINT}. "
    "If it is NAT, for example on a VPN router, the vote then waits for a hung daemon"
)


class Promise(Enum):
    """A statement about the next failure, which a risk can void.

    A risk to survival leaves a calculated time in place, because HA's risks consist in that time,
    and the arbitrator calculates none if a setting prevents the failover.
    """

    SURVIVAL = "survival"
    # In a large cluster, a single loss needs no vote, so a slow vote endangers only this promise.
    MULTI_LOSS_SURVIVAL = "survival of several losses at once"
    # Without this promise, the count of the votes still shows which losses the cluster survives.
    VOTE = "a vote that outlasts any node"
    TIME = "time"
    NO_OVERLAP = "no overlap"


@dataclass(frozen=True, slots=True)
class Facts:
    """What is known about a cluster with a device. None means unknown, and excuses no risk.

    An unknown value raises no risk by itself, or every cluster that has not reported would have a
    warning. Its forecast has an `assumption` instead.
    """

    votes: VoteCount
    wait_for_all: bool | None = None
    # The effective timeouts, and whether corosync.conf has changed since they were read.
    token_ms: int | None = None
    consensus_ms: int | None = None
    is_outdated: bool = False
    needs_ha_warnings: bool | None = None
    uses_heuristics: bool | None = None
    uses_leases: bool | None = None
    # Without the timer, the arbitrator learns of a correction only from `tune`.
    has_timer: bool | None = None
    dependencies: Collection[Dependency] = ()
    node_names: Mapping[int, str] | None = None

    # Only the arbitrator knows the rest. Here, `inf` stands for a time without a limit.
    is_ledger_failing: bool = False
    is_handover_safe: bool | None = None
    # The arbitrator's own `token` setting, which lacks the time that Corosync adds per node.
    token_setting_ms: int | None = None
    handover_s: float | None = None
    failover_s: float | None = None
    # Whether `failover_s` should be known. It need not be while a node is without the vote.
    expects_time: bool = False
    # The token timeout that `failover_s` assumes, as a suffix for that time.
    assumption: str = ""
    overlap_s: float | None = None
    overlap_remedy: str = ""
    seems_proxied: bool | None = None
    is_direct: bool | None = None
    # The names of the nodes that have a slow path to the arbitrator.
    slow_nodes: str = ""

    @property
    def loses_several(self) -> bool:
        """Whether the forecast is for the loss of several nodes at once.

        In a larger cluster, the remaining nodes rarely need the vote after a single loss.
        """
        return can_lose_several_nodes(len(self.votes.nodes), self.votes.algorithm)


@dataclass(frozen=True, slots=True)
class Risk:
    """A reason not to make a promise."""

    # The same on the nodes and the arbitrator, whose versions may word the risk differently.
    id: str
    voids: Promise
    # A clause that fits on the badge.
    summary: str
    remedy: str
    # Replaces the summary where there is room.
    long_text: str = ""
    # A note is no fault: the owner may need the setting, or may have corrected it.
    is_note: bool = False
    # The manual's page and section for the remedy, if the dashboard links there instead.
    help_path: str = ""
    # Whether the setup needs --force to connect a new cluster.
    needs_force: bool = False
    # Whether the remedy ends with `tune`.
    needs_tuning: bool = False
    # A risk that is also reported as a problem, with its remedy, needs only this label in a list.
    problem_label: str = ""

    @property
    def sentence(self) -> str:
        return self.long_text or self.summary


def _overlap(facts: Facts) -> Risk | None:
    if not facts.overlap_s:
        return None
    limit = f"for up to {round(facts.overlap_s, 1):g} s"
    summary = f"both sides can have quorum {'indefinitely' if facts.overlap_s == inf else limit}"
    long_text = f"after a network split, {summary} (an overlap)"
    return Risk("overlap", Promise.NO_OVERLAP, summary, facts.overlap_remedy, long_text)


def _failing_ledger(facts: Facts) -> Risk | None:
    if not facts.is_ledger_failing:
        return None
    return Risk(
        "failing-ledger",
        Promise.SURVIVAL,
        "failover is at risk, because the arbitrator's ledger is failing",
        "run `thirdvote status` on the arbitrator to see why",
        problem_label="Failover is at risk",
    )


def _dependency(facts: Facts) -> Risk | None:
    dependency = next((entry for entry in facts.dependencies if entry.takes_the_vote), None)
    if dependency is None:
        return None
    host = "a guest"
    if dependency.node is not None:
        host = (facts.node_names or {}).get(dependency.node, f"node {dependency.node}")
    return Risk(
        "dependency",
        Promise.VOTE,
        f"failover is at risk, because the vote depends on {host}",
        dependency.remedy,
        dependency.sentence(host),
        problem_label="The vote may be lost too",
    )


def _high_expected_votes(facts: Facts) -> Risk | None:
    if not facts.votes.expects_too_many:
        return None
    total = replace(facts.votes, expected=0).total
    return Risk(
        "high-expected-votes",
        Promise.SURVIVAL,
        "`expected_votes` is too high, which can prevent failover",
        f"while all nodes are up, set any `expected_votes` in corosync.conf to {total}, and "
        f"increase `config_version`. Then run `corosync-quorumtool -e {total}` on a node"
        + ("" if facts.has_timer else ", and the `tune` task"),
    )


def _wait_for_all(facts: Facts) -> Risk | None:
    # If `safe` waits for longer than `sync_timeout`, the survivors lose quorum, and Corosync then
    # waits for all nodes again. Faults can make any vote that late, and with lms it normally is.
    if not facts.wait_for_all or facts.is_handover_safe is False:
        return None
    return Risk(
        "wait-for-all",
        Promise.SURVIVAL,
        "`wait_for_all` can prevent failover",
        'follow "Remove wait_for_all" in docs/faster-failover.md',
        help_path="faster-failover#remove-wait_for_all",
        needs_force=facts.votes.algorithm in (LMS, "2nodelms"),
    )


def _no_dead_peer_detection(facts: Facts) -> Risk | None:
    if facts.handover_s != inf:
        return None
    return Risk(
        "no-dead-peer-detection",
        Promise.SURVIVAL,
        "failover has no time limit without dead-peer detection",
        'turn dead-peer detection back on, or set `handover = "safe"` in the settings',
    )


def _missing_time(facts: Facts) -> Risk | None:
    if facts.failover_s is not None or not facts.expects_time:
        return None
    causes = (_high_expected_votes, _wait_for_all, _no_dead_peer_detection)
    if _is_time_void(facts) or any(row(facts) for row in causes):
        return None
    return Risk(
        "missing-time",
        Promise.SURVIVAL,
        "failover has no time limit, and may not succeed",
        "if the arbitrator's settings file has `wait-for-all` for a cluster without that option, "
        "remove it",
    )


def _is_time_void(facts: Facts) -> bool:
    """Return whether the arbitrator may be unable to vote after a failure, however long it has."""
    return bool(_failing_ledger(facts) or _dependency(facts))


def _long_token(facts: Facts) -> Risk | None:
    nodes = len(facts.votes.nodes)
    limit_ms = MAX_HA_TOKEN_MS.get(max(2, nodes), DEFAULT_TOKEN_MS)
    # Heuristics and 2nodelms lengthen the wait for a lost node, unless that node holds a lease.
    may_be_slow = facts.uses_heuristics is not False or facts.votes.algorithm == "2nodelms"
    if may_be_slow and not facts.uses_leases:
        limit_ms = DEFAULT_TOKEN_MS
    if facts.needs_ha_warnings is False:
        return None
    if (facts.token_ms or 0) > effective_token_ms(nodes, limit_ms):
        option = "token"
        edit = f"lower `token` to {limit_ms}, remove any `consensus`"
    elif token_for_consensus_ms(facts.consensus_ms) > effective_token_ms(nodes, limit_ms):
        option = "consensus"
        edit = "remove `consensus`"
    elif (facts.token_setting_ms or 0) > limit_ms and not facts.uses_leases:
        summary = "HA can fence a surviving node, because the arbitrator's `token` is too high"
        remedy = "remove `token` from the arbitrator's settings file"
        return Risk("long-token-setting", Promise.SURVIVAL, summary, remedy)
    else:
        return None
    if facts.is_outdated:
        summary = f"HA can fence a surviving node unless `{option}` was lowered"
        remedy = "run the `tune` task"
        return Risk(f"outdated-{option}", Promise.SURVIVAL, summary, remedy, is_note=True)
    tune = "" if facts.has_timer else ". Then run the `tune` task"
    return Risk(
        f"long-{option}",
        Promise.SURVIVAL,
        f"HA can fence a surviving node, because `{option}` is too high",
        f"while all nodes are up, edit /etc/pve/corosync.conf: {edit}, "
        f"and increase `config_version`{tune}",
        long_text="with HA guests, a surviving node can be fenced after "
        f"{describe_power_cut(nodes > 2)}, because `{option}` makes failover too slow",
        needs_force=True,
        needs_tuning=not facts.has_timer,
    )


def _long_forecast(facts: Facts) -> Risk | None:
    limit_s = MAX_HA_MULTI_LOSS_FORECAST_S if facts.loses_several else MAX_HA_FORECAST_S
    # Before a report, the default timeouts of a large cluster would already exceed the limit.
    if facts.needs_ha_warnings is False or facts.assumption or (facts.failover_s or 0) <= limit_s:
        return None
    return Risk(
        "long-forecast",
        Promise.MULTI_LOSS_SURVIVAL if facts.loses_several else Promise.SURVIVAL,
        "HA can fence a surviving node, because failover can be slow",
        "check whether you need heuristics, `2nodelms`, a long `timeout`, "
        "or long timeouts in the arbitrator's settings",
        "with HA guests, a surviving node can be fenced, because failover can be slow",
        is_note=True,
    )


def _proxy(facts: Facts) -> Risk | None:
    # Unlike a stale node, these risks remove the forecast without keeping the vote in place.
    may_move_vote = facts.failover_s is not None or facts.wait_for_all or _is_time_void(facts)
    if not facts.seems_proxied or not may_move_vote:
        return None
    cause = f"the nodes connect through a proxy{' or NAT' if facts.is_direct is None else ''}"
    connector = ", so"
    if facts.failover_s is not None and not _slow_path(facts):
        limit = describe_limit(f"{facts.failover_s:.1f} s{facts.assumption}")
        connector = f". After {describe_power_cut(facts.loses_several)}, {limit}, but"
    return Risk(
        "proxy",
        Promise.NO_OVERLAP,
        "if a daemon hangs during a split, both sides can have quorum",
        DETECT_PROXY_HINT if facts.is_direct is None else HOST_NETWORK_HINT,
        f"{cause}{connector} if a daemon hangs just when the nodes lose contact, "
        "both sides can have quorum for up to 30 s",
        is_note=True,
    )


def _slow_path(facts: Facts) -> Risk | None:
    if not facts.slow_nodes:
        return None
    summary = (
        f"the network between {facts.slow_nodes} and the arbitrator is slow, so votes move late"
    )
    remedy = "measure the round trip with `ping`"
    return Risk("slow-path", Promise.TIME, summary, remedy, is_note=True)


# One row for each risk, the worst first.
RISKS: tuple[Callable[[Facts], Risk | None], ...] = (
    _overlap,
    _failing_ledger,
    _dependency,
    _high_expected_votes,
    _wait_for_all,
    _no_dead_peer_detection,
    _missing_time,
    _long_token,
    _long_forecast,
    _proxy,
    _slow_path,
)


@dataclass(frozen=True, slots=True)
class Outlook:
    """The risks that apply to a cluster, the worst first, and the time that may be promised."""

    risks: tuple[Risk, ...] = ()
    # The longest failover, or None if it is unknown, has no limit, or a risk voids it.
    failover_s: float | None = None
    # The token timeout that this time assumes, as a suffix for it.
    assumption: str = ""

    @property
    def obstacle(self) -> Risk | None:
        """The worst reason why the nodes that have enough votes may not survive a failure."""
        return self.find_risk(Promise.SURVIVAL)

    @property
    def caveat(self) -> Risk | None:
        """The worst reason not to promise a failover, whichever node fails."""
        return self.find_risk(Promise.SURVIVAL, Promise.VOTE)

    @property
    def delay(self) -> Risk | None:
        """The reason why failover may take longer than calculated."""
        return self.find_risk(Promise.TIME)

    def find_risk(self, *promises: Promise) -> Risk | None:
        """Return the worst risk that voids one of these promises."""
        return next((risk for risk in self.risks if risk.voids in promises), None)

    def confirm_tolerance(self, count: int) -> int | None:
        """Return how many nodes may fail according to the votes, or None if a risk voids that."""
        return None if count > 0 and self.obstacle else count

    def describe_failover(self) -> str:
        """Return a clause such as "failover takes up to 11.9 s", or why there is no such limit."""
        if self.failover_s is not None:
            return describe_limit(f"{self.failover_s:.1f} s{self.assumption}")
        risk = self.caveat or self.delay
        return risk.summary if risk else "the vote does not move by itself"

    def describe_quorum(self) -> str:
        """Return a label such as "Quorum within 12 s", or "" if no time may be promised."""
        return "" if self.failover_s is None else f"Quorum{self._format_deadline()}"

    def describe_recovery(self, *, is_singular: bool, shows_time: bool = True) -> str:
        """Return a predicate for nodes that need the vote, such as "regains quorum within 12 s"."""
        if self.obstacle:
            return "may fail to take over"
        deadline = self._format_deadline() if shows_time else ""
        return f"{'regains' if is_singular else 'regain'} quorum{deadline}"

    def _format_deadline(self) -> str:
        return "" if self.failover_s is None else f" within {format_failover_time(self.failover_s)}"

    def describe_tolerance(self, count: int) -> str:
        """Describe how many nodes may fail. A negative `count` means that there is no quorum."""
        if count < 0:
            return "the cluster has no quorum"
        if count == 0:
            return "the cluster cannot lose a node"
        return self._promise(_format_tolerance(count))

    def describe_share(self, count: int, node_count: int) -> str:
        """Return a predicate such as "survives the loss of 1 of its 3 nodes", or the obstacle."""
        losses = "either node" if node_count == 2 else f"{count} of its {node_count} nodes"
        return self._promise(losses, subject="")

    def describe_losses(
        self,
        votes: VoteCount,
        format_nodes: Callable[[list[int]], str],
        members: Collection[int] | None = None,
        has_vote: bool = True,
    ) -> str:
        """Describe which nodes may fail. They are named if only some of them are dispensable.

        For the current `members`, the loss of the arbitrator is covered too, as in "the cluster
        survives the loss of pve2, but not of pve1 or the arbitrator".
        """
        count = votes.tolerated_failures(has_vote, members)
        needed = votes.critical_nodes(has_vote, members)
        spare = [node for node in members or votes.nodes if node not in needed]
        survived = [_format_tolerance(count)] if count > 0 else []
        fatal = []
        if count == 0 and spare:
            survived.append(format_nodes(spare))
            fatal.append(format_nodes(needed))

        if members is None:
            if not survived:
                return self.describe_tolerance(count)
        elif has_vote and votes.can_survive(members, arbitrator=False):
            if not survived:
                return "the cluster survives only the loss of the arbitrator"
            survived.append("the arbitrator")
        elif not survived:
            return "the cluster survives no further loss"
        elif has_vote:
            fatal.append("the arbitrator")
        exception = f", but not of {' or '.join(fatal)}" if fatal else ""
        return self._promise(" or ".join(survived) + exception)

    def _promise(self, losses: str, subject: str = "the cluster ") -> str:
        if self.obstacle is not None:
            return self.obstacle.summary
        return f"{subject}survives the loss of {losses}"


# For statements about votes that a cluster does not have yet, or that need no failover.
NO_RISKS = Outlook()


def _format_tolerance(count: int) -> str:
    return "one node" if count == 1 else f"any {count} nodes"


def assess(facts: Facts | None) -> Outlook:
    """Return a cluster's outlook. `facts` is None for a cluster without a device."""
    if facts is None:
        return NO_RISKS
    if _is_time_void(facts):
        facts = replace(facts, failover_s=None)
    outlook = Outlook(tuple(filter(None, (row(facts) for row in RISKS))))
    if outlook.delay or facts.failover_s is None:
        return outlook
    return replace(outlook, failover_s=facts.failover_s, assumption=facts.assumption)


def describe_limit(duration: str) -> str:
    """Return the clause that promises a time, for callers that know that no risk voids it."""
    return f"failover takes up to {duration}"


def describe_assumption(token_ms: int, *, was_reported: bool) -> str:
    """Return the suffix for a time that assumes Corosync's default, or an outdated report."""
    if was_reported:
        return f" with a token timeout of {token_ms} ms"
    return f" with `token: {token_ms}`"


def announce_failover(failover_s: float) -> str:
    """Return the setup's sentence for the `Outlook.failover_s` that the arbitrator has sent."""
    return f"Failover will take up to {format_failover_time(failover_s)}"
