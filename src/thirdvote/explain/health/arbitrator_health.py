"""Find the problems of the arbitrator itself and of its group, and say what to do about them.

A group is several arbitrators that share one vote through etcd: one leads, and the others stand by.
For the problems of clusters, see `cluster_health.py`.

The terminal, `thirdvote doctor`, the dashboard, notifications and metrics all show these results.
`doctor` adds what can only be seen from outside, for example that the arbitrator is not running.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from thirdvote.api.codec import from_json
from thirdvote.api.group import RUNNING, Arbitrator, ArbitratorState, Group
from thirdvote.core.model.offers import Offer
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.core.portable.parsing import CONTAINER_ID
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.settings.etcd_url import HEALTH_HINT, SLOW_HINT
from thirdvote.explain import LEDGER_FAILING_TEXT, ProblemText
from thirdvote.explain.findings import KINDS_BY_ID, FindingKind, Severity
from thirdvote.explain.phrases.leader import describe_etcd_members

if TYPE_CHECKING:
    from thirdvote.explain.status_response import StatusResponse

# Warn when this share of the connection limit is in use.
CONNECTION_WARNING_RATIO = 0.9

COMPACT_HINT = (
    "start etcd with --auto-compaction-retention=1h, or give the arbitrators' user the role root"
)
MEMBER_HINT = (
    "start this member, or repair its network. If another member fails, etcd may lose quorum. "
    "If this member keeps failing, or its host is lost, replace the "
    "member as described on the manual's Redundant arbitrators page"
)
OPEN_FILES_HINT = (
    "raise the arbitrator's limit on open files to 65536: `LimitNOFILE` in a systemd unit, "
    "or the ulimit `nofile` of a container"
)
AUTO_RESTART_HINT = (
    "nothing. The arbitrator restarts this process automatically, and the arbitrator's log says "
    "why the process stopped"
)

# mergerfs's `inodecalc=path-hash` is no remedy: a restored ledger would pass for the original.
STABLE_INODES_HINT = (
    "while all nodes are up, stop the arbitrator, and copy its data directory with `cp -a` to a "
    "file system such as ext4, XFS or Btrfs. In a pool, use the path of one disk. Then point "
    "the volume, or the data setting, to the copy, and start the arbitrator"
)

# The keys of the certificate warnings that are about file modes. Stored alerts contain them.
EXPOSURE_KEYS = ("files-open", "files-were-open", "key-open")

# This speaks only for this arbitrator: etcd may be healthy, and another one may be able to lead.
CANNOT_LEAD_TEXT = "this arbitrator cannot become the leader"


@dataclass(frozen=True, slots=True)
class ArbitratorProblem:
    """A problem of the arbitrator or its group."""

    kind: FindingKind
    text: str
    hint: str = ""
    # The affected arbitrator or etcd member, or the cluster of the affected certificate.
    about: str = ""
    # When the problem began, in ISO 8601, if that is known.
    since: str | None = None
    reason: str = ""
    # The day on which the certificate expires.
    until: str | None = None
    # Identifies the problem among those of its kind, if `about` does not.
    key: str = ""
    # The command with which `hint` ends, and the part of it that a button can perform.
    command: str = ""
    offer: Offer | None = None

    @property
    def sentence(self) -> str:
        """The text and the reason together, for Home Assistant, which has one field for both."""
        return f"{self.text}: {self.reason}" if self.reason else self.text

    @property
    def is_about_certificate(self) -> bool:
        kinds = (FindingKind.CERTIFICATES_DOUBTFUL, FindingKind.FILES_EXPOSED)
        return self.until is not None or self.kind in kinds

    @property
    def is_failure(self) -> bool:
        return self.kind.level is Severity.FAILURE


def find_problems(status: StatusResponse) -> Iterator[ArbitratorProblem]:
    """Yield the problems of the arbitrator and its group."""
    group = None
    if status.get("group") is not None:
        group = from_json(Group, status["group"])
        yield from find_group_problems(group)
    if group is None or group.leads:
        yield from _check_active_arbitrator(status)
    else:
        yield from _check_settings(status)


def _check_active_arbitrator(status: StatusResponse) -> Iterator[ArbitratorProblem]:
    """Yield the problems of an arbitrator that leads its group, or has no group."""
    ledger = status["ledger"]
    history = status["history"]
    certificates = status["certificates"]

    if ledger["state"] != "ok":
        yield ArbitratorProblem(
            FindingKind.LEDGER_FAILING,
            LEDGER_FAILING_TEXT,
            ledger["hint"] or "",
            reason=ledger["problem"] or "",
            command=ledger.get("command", ""),
        )
    if memory := status.get("data_in_memory"):
        is_alone = status.get("group") is None
        yield memory_problem(memory["storage"], memory["hint"], is_alone=is_alone)
    if storage := status.get("unstable_inodes"):
        yield inode_problem(storage)
    yield from _check_child_processes(status)
    yield from _check_settings(status)

    if history["problem"]:
        text = "the arbitrator's history cannot be written"
        hint = "check who owns the file, and whether its disk is full"
        if ledger["state"] == "ok":
            hint += ". Votes are not affected"
        yield ArbitratorProblem(FindingKind.HISTORY_FAILING, text, hint, reason=history["problem"])
    if error := certificates.get("problem"):
        text = (
            "the arbitrator's new certificates cannot be read, so the old certificates stay in use"
        )
        yield ArbitratorProblem(FindingKind.CERTIFICATES_UNUSABLE, text, reason=error)

    used = status["connections"]
    limit = status["connections_max"]
    if used >= CONNECTION_WARNING_RATIO * limit:
        text = (
            f"{used} of {limit} possible connections to the arbitrator are in use. When all "
            "connections are in use, the arbitrator refuses further nodes"
        )
        setting = find_limiting_setting(status)
        hint = f"raise `{setting}` in the settings" if setting else OPEN_FILES_HINT
        yield ArbitratorProblem(FindingKind.CONNECTIONS_NEARLY_USED, text, hint)
    yield from parse_certificate_warnings(certificates["warnings"])


def find_limiting_setting(status: StatusResponse) -> str | None:
    """Return the setting that limits the connections, or None if the limit of open files does."""
    limit = status["connections_max"]
    if status.get("settings", {}).get("max-clients") == str(limit):
        return "max-clients"
    return "limits.connections" if status.get("limits", {}).get("connections") == limit else None


def _check_child_processes(status: StatusResponse) -> Iterator[ArbitratorProblem]:
    dashboard = status.get("dashboard")
    if is_child_down(dashboard):
        text = "the dashboard is not running, so nobody is notified when something goes wrong"
        yield ArbitratorProblem(FindingKind.DASHBOARD_NOT_RUNNING, text, AUTO_RESTART_HINT)
    elif dashboard and (error := dashboard.get("problem")):
        yield ArbitratorProblem(
            FindingKind.DASHBOARD_NOT_RUNNING,
            "the dashboard cannot be opened",
            error["hint"],
            reason=error["text"],
            command=error.get("command", ""),
        )
    if is_child_down(status.get("enrolment")):
        text = "the enrolment is not running, so no cluster can be connected"
        yield ArbitratorProblem(FindingKind.ENROLMENT_NOT_RUNNING, text, AUTO_RESTART_HINT)


def is_child_down(child: Mapping[str, Any] | None) -> bool:
    """Return whether a child process should be running, but is not.

    `child` is None if the process is disabled. An idle process is started again on demand.
    """
    if child is None:
        return False
    return child["pid"] is None and not child.get("idle")


def _check_settings(status: StatusResponse) -> Iterator[ArbitratorProblem]:
    """Yield a problem for each feature that an invalid setting has disabled."""
    for setting in status.get("wrong_settings", ()):
        kind = KINDS_BY_ID.get(setting.get("kind", ""), FindingKind.SETTING_WRONG)
        yield ArbitratorProblem(
            kind,
            setting["effect"],
            setting["hint"],
            reason=setting["text"],
            key=setting.get("key", ""),
        )


def memory_problem(storage: str, hint: str, *, is_alone: bool) -> ArbitratorProblem:
    """Describe a data directory whose changes are lost at the next boot."""
    if is_alone:
        lost = (
            "the record of who has the vote. A cluster with a missing node may then have no quorum"
        )
    else:
        lost = "the group's keys, and this arbitrator may have to join again"
    text = f"the arbitrator's data is in memory, so a restart of its host loses {lost}"
    return ArbitratorProblem(
        FindingKind.DATA_IN_MEMORY, text, hint, reason=f"file system: {storage}"
    )


def inode_problem(storage: str) -> ArbitratorProblem:
    """Describe a data directory in which the ledger can look like a copy after a reboot."""
    text = (
        "the arbitrator may distrust its ledger after a restart of its host. "
        "A cluster with a missing node may then have no quorum"
    )
    reason = f"its file system ({storage}) can renumber files, so the ledger looks like a copy"
    return ArbitratorProblem(
        FindingKind.DATA_INODES_UNSTABLE, text, STABLE_INODES_HINT, reason=reason
    )


def parse_certificate_warnings(
    warnings: Iterable[Mapping[str, Any]],
) -> Iterator[ArbitratorProblem]:
    """Convert the certificate warnings in the arbitrator's status to problems."""
    for warning in warnings:
        expiry = warning["until"]
        kind = FindingKind.CERTIFICATE_ENDS if expiry else FindingKind.CERTIFICATES_DOUBTFUL
        if warning["key"] in EXPOSURE_KEYS:
            kind = FindingKind.FILES_EXPOSED
        yield ArbitratorProblem(
            kind=FindingKind.CERTIFICATE_ENDED if warning.get("critical") else kind,
            text=warning["what"] or warning["text"],
            hint=warning["advice"],
            about=warning["cluster"] or "",
            until=expiry,
            key=warning["key"],
            command=warning.get("command", ""),
            offer=from_json(Offer, warning["offer"]) if warning.get("offer") else None,
        )


def find_group_problems(group: Group) -> Iterator[ArbitratorProblem]:
    """Yield the problems of a group and its etcd cluster, the worst first."""
    # `group.etcd` is empty until the members have been queried.
    etcd_has_quorum = any(member.has_leader for member in group.etcd) or not group.etcd
    is_leaderless = group.leader is None and group.elected is None
    if group.problem is not None or not etcd_has_quorum:
        yield _etcd_failure_problem(group, etcd_has_quorum=etcd_has_quorum)
    elif is_leaderless and group.etcd:
        yield _no_leader_problem(group)
    if etcd_has_quorum:
        yield from _check_etcd_members(group)
    if group.etcd_grows:
        text = (
            "etcd does not let the arbitrators remove old revisions, so it will be full in a few "
            "months"
        )
        yield ArbitratorProblem(FindingKind.ETCD_GROWS, text, COMPACT_HINT)

    for arbitrator in group.members:
        yield from _check_availability(arbitrator, group)
    # Each arbitrator that is down has a problem of its own. A new standby may not be listed yet.
    if group.leads and len(group.members) == 1:
        text = f"only one arbitrator of the group {group.name!r} runs, so none can take over"
        hint = "to add another one, run `thirdvote enroll arbitrator`"
        yield ArbitratorProblem(FindingKind.ARBITRATOR_ALONE, text, hint)
    local = next((arbitrator for arbitrator in group.members if arbitrator.is_this), None)
    if local is not None:
        yield from _check_group_keys(local, group)
        for arbitrator in group.members:
            if arbitrator.state in RUNNING:
                yield from _compare_with_local(arbitrator, local, group)


def _etcd_failure_problem(group: Group, *, etcd_has_quorum: bool) -> ArbitratorProblem:
    silent_count = sum(not member.answers for member in group.etcd)
    consequence = "no other arbitrator can take over" if group.leads else CANNOT_LEAD_TEXT
    reason = ""
    if group.problem and silent_count == len(group.etcd):
        # etcd may be healthy while this host is cut off or has no DNS server.
        text = f"no member of the arbitrators' etcd answers this host ({group.problem})"
        consequence = CANNOT_LEAD_TEXT
    elif not etcd_has_quorum:
        text = "the arbitrators' etcd cluster has no quorum"
        reason = describe_etcd_members(to_json(group))
        if 2 * silent_count >= len(group.etcd):
            text += ", or this host cannot reach it"
            consequence = CANNOT_LEAD_TEXT
    else:
        text = f"this arbitrator cannot use the group's etcd ({group.problem})"
    text += f", so {consequence}"
    hint = group.hint or HEALTH_HINT
    return ArbitratorProblem(
        FindingKind.ETCD_FAILING, text, hint, reason=reason, command=group.command
    )


def _no_leader_problem(group: Group) -> ArbitratorProblem:
    text = "etcd works, but the arbitrators have no leader"
    name = group.closed_by
    if name is None:
        hint = "if this lasts for a minute, check the log of each arbitrator"
        return ArbitratorProblem(FindingKind.NO_ARBITRATOR_LEADS, text, hint)

    # An arbitrator has left the group to vote alone. The others cannot see whether it does.
    remove_command = format_command("thirdvote", "group", "remove", name)
    hint = (
        f"if {name} votes alone now, stop this arbitrator. Otherwise, {name} needs the group's "
        "etcd again: on its host, correct `ledger` in the settings. "
        f"If {name} is lost, run `{remove_command}`"
    )
    reason = (
        f"{name} has left the group to vote alone (ledger = sqlite), and only it can open the "
        "group again"
    )
    return ArbitratorProblem(FindingKind.NO_ARBITRATOR_LEADS, text, hint, reason=reason)


def _check_etcd_members(group: Group) -> Iterator[ArbitratorProblem]:
    for member in group.etcd:
        if not member.answers:
            text = f"the etcd member {member.address} does not answer"
            yield ArbitratorProblem(
                FindingKind.ETCD_MEMBER_SILENT, text, MEMBER_HINT, about=member.address
            )
    if group.problem is not None:
        return
    for member in group.etcd:
        if member.answers and member.problem:
            yield ArbitratorProblem(
                FindingKind.ETCD_SLOW, member.problem, SLOW_HINT, about=member.address
            )


def _check_availability(arbitrator: Arbitrator, group: Group) -> Iterator[ArbitratorProblem]:
    """Yield a problem if an arbitrator is down, or is running but could not take over."""
    name = format_arbitrator_name(arbitrator, group)
    if arbitrator.obstacle and arbitrator.state in RUNNING:
        yield ArbitratorProblem(
            FindingKind.ARBITRATOR_GONE,
            f"the arbitrator {name} could not take over now",
            about=name,
            since=arbitrator.since,
            reason=arbitrator.obstacle,
        )
    if arbitrator.state not in RUNNING and arbitrator.name != group.closed_by:
        was_stopped = arbitrator.state == ArbitratorState.STOPPED
        state = "was stopped" if was_stopped else "is down, or cannot reach etcd"
        text = f"the arbitrator {name} {state}"
        remove_command = format_command("thirdvote", "group", "remove", arbitrator.name)
        hint = (
            f"start {arbitrator.name}, or check its network and its log. If {arbitrator.name} is "
            f"permanently lost, run `{remove_command}`"
        )
        yield ArbitratorProblem(
            FindingKind.ARBITRATOR_GONE, text, hint, about=name, since=arbitrator.since
        )


def _check_group_keys(local: Arbitrator, group: Group) -> Iterator[ArbitratorProblem]:
    """Yield a problem for each arbitrator that missed the replacement of stolen keys."""
    unproven = [arbitrator for arbitrator in group.members if not arbitrator.proven]
    if any(arbitrator.state == ArbitratorState.LEADS for arbitrator in unproven):
        # If we cannot verify the leader, it is our own keys that are out of date.
        outdated = [local]
    else:
        outdated = [member for member in unproven if member.state == ArbitratorState.STANDS_BY]
    for arbitrator in outdated:
        name = format_arbitrator_name(arbitrator, group)
        text = (
            f"the arbitrator {name} does not have the current keys of the group, so it cannot "
            "take over"
        )
        hint = (
            "run `thirdvote enroll arbitrator` on the leader, and run the command that it prints "
            "on the arbitrator without the keys"
        )
        yield ArbitratorProblem(FindingKind.ARBITRATOR_CERTIFICATES_DIFFER, text, hint, about=name)


def _compare_with_local(
    arbitrator: Arbitrator, local: Arbitrator, group: Group
) -> Iterator[ArbitratorProblem]:
    """Yield a problem for each difference in clock, version or certificate authority."""
    name = format_arbitrator_name(arbitrator, group)
    local_name = format_arbitrator_name(local, group)
    if arbitrator.clock_differs and arbitrator.clock_s is not None:
        direction = "ahead of" if arbitrator.clock_s > 0 else "behind"
        offset = f"{abs(arbitrator.clock_s):g} s {direction}"
        text = f"the clock of {name} is {offset} that of {local_name}"
        hint = "synchronise both with an NTP server"
        yield ArbitratorProblem(FindingKind.ARBITRATOR_CLOCKS_DIFFER, text, hint, about=name)
    if arbitrator.version != local.version:
        text = (
            f"the arbitrators run different versions: {name} {arbitrator.version}, {local_name} "
            f"{local.version}"
        )
        hint = "install the same version on all"
        yield ArbitratorProblem(FindingKind.ARBITRATOR_VERSIONS_DIFFER, text, hint, about=name)
    # An arbitrator that is still joining has no certificate authority yet.
    both_have_authority = arbitrator.authority and local.authority
    if both_have_authority and arbitrator.authority != local.authority:
        text = (
            f"the arbitrators {name} and {local_name} have different certificate authorities, so "
            "nodes would refuse one of them"
        )
        hint = "check the standby's log, which says why it cannot fetch the files"
        yield ArbitratorProblem(FindingKind.ARBITRATOR_CERTIFICATES_DIFFER, text, hint, about=name)


def format_arbitrator_name(arbitrator: Arbitrator, group: Group) -> str:
    """Return an arbitrator's name. If that is ambiguous and its address is known, add that."""
    names = [member.name for member in group.members]
    is_unique = names.count(arbitrator.name) < 2
    if is_unique or not arbitrator.address:
        return arbitrator.name
    return f"{arbitrator.name} ({arbitrator.address})"


def advise_on_addresses(group: Group) -> ProblemText | None:
    """Return advice if an arbitrator is in a container network, or the addresses differ."""
    running = [arbitrator for arbitrator in group.members if arbitrator.state in RUNNING]
    for arbitrator in running:
        if CONTAINER_ID.fullmatch(arbitrator.name):
            text = (
                f"{arbitrator.name} is a container's id. It changes with each update, and links "
                "to its dashboard may then lead to another arbitrator"
            )
            hint = (
                "give that container its host's network, as described on the manual's Redundant "
                "arbitrators page"
            )
            return ProblemText(text, hint)

    addresses = {arbitrator.address for arbitrator in running if arbitrator.address}
    if len(addresses) < 2:
        return None
    text = (
        "the arbitrators have no shared address. A cluster that knows only one of them has no "
        "vote while another one leads"
    )
    hint = (
        "choose one shared name or address. On each arbitrator, set `enroll-address` in the "
        "settings. Then connect the clusters with that address"
    )
    return ProblemText(text, hint)
