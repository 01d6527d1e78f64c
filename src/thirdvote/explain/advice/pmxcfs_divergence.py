"""Warn and advise while the nodes of a Proxmox VE cluster have different copies of /etc/pve.

A node that was away while another had quorum has a *stale* copy, from which it could start a guest
that already runs elsewhere (see `core/voting/ha_guests.py`). So the vote waits for the nodes with
the newest copy, the *awaited* nodes. In a *takeover*, an administrator abandons that copy, and
`thirdvote-take-over` *marks* the survivor's copy as the newest. The *boot guard* keeps a node from
starting guests before /etc/pve is synchronised.

Each stage has one next step:

    the awaited nodes are lost, and the others wait    start them, or take over
    an administrator has confirmed that they are off   leave them off
    the vote has moved, so their copy is stale         run `thirdvote-take-over`
    the current copy is marked as the newest           protect their replicated disks, start them
    they have rejoined although it was not marked      look for guests that run twice

The stage is not stored, but read from the cluster's status. In the first two, the nodes are among
the `holders` that the vote waits for, with the reason KNOWS_GUESTS and then HA_GUESTS. From the
third on, they are in `released`. The fourth sets `marked`, and the last sets `may_run_twice`. For
ten minutes after they return, the nodes stay in `released`, and are also in `rejoined`.

A node that was *forced* with `--without-arbitrator` marks its copy before the first stage. Its
confirmation then sets `marked_early`, and the second stage leads straight to the fourth.

An `Absent` is a cluster with no connected node. Its `last` nodes are those that had the vote last.

`cluster_advice.py` puts this advice before any other. It is derived from the arbitrator's current
state, so it survives a restart. Only the second stage is not in the ledger.
"""

from __future__ import annotations

from collections.abc import Collection, Sized
from dataclasses import replace

from thirdvote.api.shapes import Absent, Cluster, GuestCheck, Hazard, Holder, LastResort, Step
from thirdvote.core.model.node_names import format_nodes_of
from thirdvote.core.model.reasons import HA_GUEST_REASONS, ReasonCode
from thirdvote.core.portable.grammar import has_or_have, is_or_are
from thirdvote.core.portable.quoting import format_command
from thirdvote.explain.advice import manual
from thirdvote.explain.advice.node_advice import (
    REPAIR_NETWORK_STEP,
    fallback_step,
    with_return_rule,
)
from thirdvote.explain.advice.steps import StepAction, Steps, capitalize
from thirdvote.explain.rules import migration_rule
from thirdvote.explain.rules.cluster_state import find_shut_down_nodes, is_single_node

TAKE_OVER_COMMAND = "thirdvote-take-over"
TAKE_OVER_LOG = "/var/log/thirdvote-take-over.log"

# Unlike `qm list` and `pct list`, this also shows a guest whose configuration is on another node.
LIST_GUESTS_COMMAND = "systemctl list-units '[0-9]*.scope' 'pve-container*'"

HA_SERVICE_COMMAND = "systemctl is-active pve-ha-lrm"

# Shown before an administrator confirms that the nodes with the newest copy are off.
LOST_CHANGES_TEXT = (
    "you lose all changes to the cluster's configuration that were made only on {old}. Replicated "
    "guests (ZFS) start with their disks from the last replication"
)
LOST_CHANGES_WARNING = f"{LOST_CHANGES_TEXT}, which can be weeks old"

RELEASE_WARNING = "a release cannot be undone"
TAKEOVER_WARNING = "a takeover cannot be undone"

MISSING_COMMAND_TEXT = "if the command is missing, the manual shows how to get it"

GUEST_RUNS_TWICE_STEP = Step(
    title="look for a guest that runs on two nodes",
    caution="act at once, because such a guest damages its disk",
    text="if you find one, or if a node has just been fenced, follow the manual",
    host="each node",
    command=LIST_GUESTS_COMMAND,
    manual=manual.GUEST_RUNS_TWICE,
)

REJOINED_TEXT = "a node has rejoined after a takeover"

_FIND_LAST_NODE_STEP = Step(
    title="find out which node had quorum last",
    text="it is the node that kept running when the other one went offline",
    command="thirdvote history",
)

# An outdated ledger may predate another takeover, after which the nodes have swapped their roles.
DOUBTFUL_TAKEOVER_STEPS = (
    replace(
        _FIND_LAST_NODE_STEP,
        caution="a takeover may be unfinished, so keep the others off until you have taken over on "
        "that node",
        manual=manual.TAKEOVER,
    ),
    Step(
        title="take over on that node",
        caution=f"{TAKEOVER_WARNING}: {LOST_CHANGES_WARNING.format(old='the other nodes')}",
        host="that node",
        command=TAKE_OVER_COMMAND,
        action=StepAction.TAKE_OVER,
    ),
)


def find_awaited_holders(cluster: Cluster) -> list[Holder]:
    """Return the nodes with the newest copy, if the vote is waiting for them.

    It waits until they are back, or until an administrator confirms that they are off.
    """
    return [holder for holder in cluster.holders if holder.why == ReasonCode.KNOWS_GUESTS]


def has_boot_guard(cluster: Cluster) -> bool:
    """Return whether the setup has reported the boot guard, and the report is still current.

    After a change of corosync.conf, the cluster may have a new node without the guard.
    """
    return cluster.times is not None and cluster.times.boot_guard and not cluster.times.outdated


def has_take_over_command(cluster: Cluster) -> bool:
    """Return whether every node has `thirdvote-take-over`. Its boot guard may be outdated."""
    return cluster.times is not None and cluster.times.take_over and not cluster.times.outdated


def has_cluster_command(cluster: Cluster) -> bool:
    """Return whether the nodes are known to have `thirdvote-cluster`."""
    if cluster.guest_check not in (None, GuestCheck.UNAVAILABLE):
        return True
    times = cluster.times
    has_current_files = times is not None and times.has_timer and not times.files_outdated
    return has_current_files and has_boot_guard(cluster)


def find_hazard(cluster: Cluster | Absent) -> Hazard | None:
    """Return the worst danger that the cluster's copies of /etc/pve pose to its guests."""
    if _may_run_guests_twice(cluster):
        return Hazard.GUEST_RUNS_TWICE
    if find_nodes_to_keep_away(cluster):
        return Hazard.STALE_NODE
    return None


def describe_warnings(cluster: Cluster | Absent) -> str:
    """Return the urgent warnings that lead the sentence about a cluster, or ""."""
    warnings = []
    if _may_run_guests_twice(cluster):
        warnings.append("a guest may be running on two nodes")
    if warning := _warn_about_starting(cluster):
        warnings.append(warning)
    return "; ".join(warnings)


def find_nodes_to_keep_away(cluster: Cluster | Absent) -> list[int]:
    """Return the nodes that must not return before the current copy is marked."""
    if isinstance(cluster, Absent):
        return find_unmarked_stale_nodes(cluster)
    if _can_rejoin_before_vote(cluster):
        return []
    return _find_confirmed_nodes(cluster) or find_unmarked_stale_nodes(cluster)


def _warn_about_starting(cluster: Cluster | Absent) -> str:
    """Return the warning about nodes that must not be started or reconnected yet, or ""."""
    if _is_takeover_in_doubt(cluster):
        return "do not start or reconnect a second node yet"
    unsafe_nodes = find_nodes_to_keep_away(cluster)
    verb = "start"
    if isinstance(cluster, Cluster):
        if must_shut_down_first(cluster):
            waiting = format_nodes_of(cluster, _find_waiting_nodes(cluster))
            lost = format_nodes_of(cluster, _find_awaited_lost_nodes(cluster))
            return f"shut down {waiting} before you start {lost}"
        if _is_any_connected(cluster, unsafe_nodes):
            verb = "reconnect"
    return f"do not {verb} {format_nodes_of(cluster, unsafe_nodes)} yet" if unsafe_nodes else ""


def advise_next_step(cluster: Cluster, *, is_split: bool) -> Steps:
    """Return the steps for the current stage, or () if the copies of /etc/pve need no attention."""
    lost = _find_awaited_lost_nodes(cluster)
    if _may_run_guests_twice(cluster):
        # The nodes may have parted again, or there may have been another takeover since they met.
        if must_shut_down_first(cluster):
            return *_advise_starting(cluster, lost), GUEST_RUNS_TWICE_STEP
        return *advise_on_unfinished_takeover(cluster), GUEST_RUNS_TWICE_STEP
    if _is_takeover_in_doubt(cluster):
        return DOUBTFUL_TAKEOVER_STEPS
    if lost:
        # A lost node is often only restarting, so the takeover comes last.
        *first_steps, start = _advise_starting(cluster, lost)
        return *first_steps, with_return_rule(start, cluster), *_advise_taking_over(cluster, lost)
    if confirmed := _find_confirmed_nodes(cluster):
        return _advise_after_confirmation(cluster, confirmed)
    if find_awaited_holders(cluster):
        return _advise_choosing(cluster)
    if steps := advise_on_unfinished_takeover(cluster):
        return steps
    return () if is_split else _advise_after_takeover(cluster)


def _advise_after_confirmation(cluster: Cluster, confirmed: Collection[int]) -> Steps:
    """Return the steps while the vote waits for the watchdogs of the nodes that are off."""
    leave_off = Step(
        title=f"leave {format_nodes_of(cluster, confirmed)} off",
        text="the cluster recovers by itself",
    )
    if _is_forced_takeover_complete(cluster):
        leave_running, start = _advise_on_forced_node(cluster, confirmed)
        if _can_rejoin_before_vote(cluster):
            return leave_running, with_return_rule(start, cluster)
        return leave_off, leave_running
    if cluster.marked_early:
        return (leave_off,)
    caution = f"skip this step if `{TAKE_OVER_COMMAND}` is already running"
    return leave_off, replace(_mark_step(cluster, confirmed), caution=caution)


def _advise_choosing(cluster: Cluster) -> Steps:
    """Return the steps if all nodes are connected, with no record of which had quorum last."""
    last_resort = LastResort(
        case="only if you cannot repair the network",
        warning=RELEASE_WARNING,
        loss=LOST_CHANGES_WARNING.format(old="the released node"),
    )
    return (
        with_return_rule(REPAIR_NETWORK_STEP, cluster),
        Step(
            title="choose the node to give up, and make sure that no HA guest is running on it",
            caution="such a guest would run on two nodes and corrupt its disk",
            host="that node",
            command=LIST_GUESTS_COMMAND,
            last_resort=last_resort,
        ),
        Step(
            title="release that node",
            caution=_warn_after_release("it", "a node with quorum"),
            text="replace NODE with the number of the node to release",
            command=format_command("thirdvote", "release", cluster.name, "NODE"),
            action=StepAction.RELEASE,
            last_resort=last_resort,
        ),
    )


def _advise_after_takeover(cluster: Cluster) -> Steps:
    # This advice is not urgent, and must not hide what to do about a missing vote.
    if not all(node.has_vote for node in cluster.nodes):
        return ()
    stale = find_stale_nodes(cluster)
    if not stale or _have_met(cluster, stale):
        return remind_of_replication(cluster)
    protect_disks = advise_on_newer_disks(cluster)
    start = f"start {format_nodes_of(cluster, stale)}"
    start_step = Step(
        title=start if protect_disks else f"you can now {start}",
        caution=f"rejoining replaces {_its(stale)} configuration, so save it beforehand if you "
        "still need it",
        manual=manual.SAVE_CONFIGURATION,
    )
    return *protect_disks, with_return_rule(start_step, cluster)


def advise_on_newer_disks(cluster: Cluster | Absent) -> Steps:
    """Return the step that has to precede the return of a node after a takeover, if any.

    The takeover has disabled replication, but a migration runs even a disabled job.
    """
    stale = find_stale_nodes(cluster) if isinstance(cluster, Cluster) else cluster.released
    if not stale or not cluster.marked or cluster.has_replication is False:
        return ()
    nodes = format_nodes_of(cluster, stale)
    step = Step(
        title=f"protect the disks on {nodes} before {_its(stale)} return",
        caution="they may have the newest data, which HA can then overwrite within seconds",
        manual=manual.BEFORE_REJOIN,
    )
    return (_add_replication_details(step, cluster, stale),)


def remind_of_replication(cluster: Cluster) -> Steps:
    """Return the step that remains when the nodes have just met again after a takeover, if any."""
    if not cluster.rejoined or cluster.missing or cluster.may_run_twice:
        return ()
    steps = advise_on_resuming_replication(cluster, cluster.rejoined)
    ignore = "If you have done this, ignore it: the dashboard reminds you for a week regardless"
    return tuple(replace(step, text=f"{step.text}. {ignore}") for step in steps)


def advise_on_resuming_replication(cluster: Cluster, returned: Collection[int]) -> Steps:
    """Return the last step of a takeover, unless the cluster has no replication jobs."""
    if cluster.has_replication is False:
        return ()
    # HA may migrate VMs back at once, but is slow to start a returned node's watchdog.
    wait = "" if cluster.is_without_ha else f"{migration_rule.WAIT_TEXT}, "
    step = Step(
        title=f"save any needed disks, {wait}then restore replication and HA states",
        caution="replication or a migration overwrites the disks",
        manual=manual.SAVE_DISKS,
    )
    return (_add_replication_details(step, cluster, returned),)


def _add_replication_details(step: Step, cluster: Cluster | Absent, stale: Collection[int]) -> Step:
    """Add where to find the commands for a step, or else how to find out whether it applies."""
    step = replace(step, host=format_surviving_node(cluster, stale))
    if cluster.has_replication:
        text = "the takeover's log has the commands for your guests"
        return replace(step, text=text, command=f"cat {TAKE_OVER_LOG}")
    return replace(
        step,
        title=f"if you use replication, {step.title}",
        text="skip this step if the command lists no job",
        command="pvesr list",
    )


def must_shut_down_first(cluster: Cluster) -> bool:
    """Return whether the advice is to shut down the waiting nodes before the lost ones start."""
    if not _find_awaited_lost_nodes(cluster) or not _find_waiting_nodes(cluster):
        return False
    return _needs_safe_order(cluster)


def advise_start_order(cluster: Absent) -> Steps:
    """Return the order in which to start an offline Proxmox VE cluster, or () if any will do.

    A node that is started too early waits with a stale copy, and `_advise_starting` then applies.
    """
    other_nodes = [node for node in cluster.nodes if node not in cluster.last]
    has_guests = cluster.has_stale_rule or bool(cluster.released)
    # After a restart without a history, only the nodes in the ledger are known.
    may_have_others = other_nodes or (cluster.needed_vote and not is_single_node(cluster))
    if not has_guests or not cluster.last or not may_have_others:
        return ()

    newest = format_nodes_of(cluster, cluster.last)
    others = format_nodes_of(cluster, other_nodes) if other_nodes else "the rest of the cluster"
    first_step = Step(
        title=f"start only {newest}, which had quorum last", manual=manual.START_ORDER
    )
    if stale := find_unmarked_stale_nodes(cluster):
        second_step = _mark_step(cluster, stale)
    else:
        second_step = Step(title=f"start {others} when {newest} {has_or_have(cluster.last)} quorum")
        second_step = with_return_rule(second_step, cluster)
    return first_step, *advise_on_newer_disks(cluster), second_step, fallback_step(newest, others)


def advise_on_unfinished_takeover(cluster: Cluster | Absent) -> Steps:
    """Return the steps that mark the current copy, or () if no stale node has to stay away."""
    if _is_takeover_in_doubt(cluster):
        return DOUBTFUL_TAKEOVER_STEPS
    stale = find_unmarked_stale_nodes(cluster)
    if not stale:
        return ()
    keep_away = Step(
        title=f"do not start {format_nodes_of(cluster, stale)} yet, and do not repair "
        f"{_its(stale)} network",
        caution="the stale configuration there could replace the current one, and guests could "
        "run on two nodes",
    )
    return keep_away, _mark_step(cluster, stale)


def recommend_take_over(cluster: Cluster) -> str:
    """Recommend `thirdvote-take-over` instead of `thirdvote release`, or return "" if it cannot."""
    holders = [holder for holder in cluster.holders if holder.why in HA_GUEST_REASONS]
    lost = [holder.node for holder in holders if not holder.connected]
    waiting = [node.node for node in cluster.nodes if node.node not in lost]
    # The command refuses if an awaited node is connected, or if several nodes are waiting.
    if not lost or len(waiting) != 1 or cluster.marked_early:
        return ""
    download = ""
    if not has_take_over_command(cluster):
        download = f" ({MISSING_COMMAND_TEXT}: see '{manual.TAKEOVER.heading}')"
    return (
        f"it is safer to run `{TAKE_OVER_COMMAND}` on {format_nodes_of(cluster, waiting)} "
        f"instead{download}. That command also protects the configuration, and "
        f"disables any replication to {format_nodes_of(cluster, lost)}"
    )


def advise_after_release(cluster: Cluster, released: Collection[int]) -> str:
    """Return the step that remains after `thirdvote release`, or "".

    `cluster` is the state before the release.
    """
    stale = [
        holder.node
        for holder in cluster.holders
        if holder.why in HA_GUEST_REASONS and holder.node in released
    ]
    if not stale or cluster.marked_early:
        return ""
    return _warn_after_release(
        format_nodes_of(cluster, stale), format_surviving_node(cluster, stale)
    )


def _warn_after_release(released: str, survivor: str) -> str:
    return (
        f"before you start or reconnect {released}, you still have to run `{TAKE_OVER_COMMAND}` on "
        f"{survivor}. Otherwise, guests could run on two nodes"
    )


def _advise_starting(cluster: Cluster, lost: Collection[int]) -> Steps:
    """Return how to bring back the awaited nodes."""
    if _is_waiting_node_forced(cluster):
        return _advise_on_forced_node(cluster, lost)

    newest = format_nodes_of(cluster, lost)
    waiting_nodes = _find_waiting_nodes(cluster)
    waiting = format_nodes_of(cluster, waiting_nodes)
    start = _describe_start(cluster, lost)
    if _needs_safe_order(cluster):
        # A restarting node returns by itself, so waiting for it is not safe here.
        shut_down = Step(
            title=f"shut down {waiting} now",
            caution=f"do this even if {newest} {is_or_are(lost)} only restarting: {waiting} "
            f"{has_or_have(waiting_nodes)} a stale configuration, and could start a guest twice",
            manual=manual.WAITING_NODE,
        )
        return shut_down, Step(title=start, text=_advise_on_waiting_nodes(cluster, lost))

    wait = f"if {newest} {is_or_are(lost)} restarting, wait"
    if not has_boot_guard(cluster):
        # The newest copy is unknown. The waiting node may be the stale one, and would start its
        # guests when the other joins.
        return (
            replace(
                _FIND_LAST_NODE_STEP,
                caution=f"do this before you start {newest}, or a guest could start twice",
                manual=manual.WAITING_NODE,
            ),
            Step(
                title=f"if {newest} did, shut down {waiting}",
                text=f"then start {newest}, and take over there before you start {waiting} again",
            ),
            Step(title=f"otherwise, {start}", text=wait),
        )

    if _were_shut_down(cluster, lost) and not is_newest_copy_unknown(cluster):
        start += f", which {'was' if len(lost) == 1 else 'were'} shut down last"
    # The HA service becomes active when it passes the boot guard, which cannot hold it back again.
    check_guard = Step(
        title=f"before you start {newest}, check whether {waiting} must be rebooted",
        caution="otherwise, an HA guest could start twice",
        text=f"reboot {waiting} if you use HA and this command prints `active`",
        host=waiting,
        command=HA_SERVICE_COMMAND,
        manual=manual.WAITING_NODE,
    )
    return check_guard, Step(title=start, text=f"{wait}. The cluster then recovers automatically")


def _advise_on_forced_node(cluster: Cluster, lost: Collection[int]) -> tuple[Step, Step]:
    """Return the steps while a node has quorum without the vote: keep it, and start the others."""
    leave_running = Step(
        title=f"leave {format_surviving_node(cluster, lost)} running",
        caution="it has quorum without the vote. If it stops now, "
        f"{format_nodes_of(cluster, lost)} can get the vote",
        text="after `--without-arbitrator`, the vote follows within two minutes if the node "
        "reaches port 5443",
        manual=manual.ONE_NODE_ALONE,
    )
    start = Step(
        title=_describe_start(cluster, lost),
        caution="first protect any replicated disks there",
        manual=manual.RETURN_TO_TWO,
    )
    return leave_running, start


def _describe_start(cluster: Cluster, lost: Collection[int]) -> str:
    start = f"start {format_nodes_of(cluster, lost)}"
    return start if _were_shut_down(cluster, lost) else f"{start}, or repair {_its(lost)} network"


def _were_shut_down(cluster: Cluster, lost: Collection[int]) -> bool:
    return set(lost) <= find_shut_down_nodes(cluster)


def _advise_on_waiting_nodes(cluster: Cluster, lost: Collection[int]) -> str:
    """Return when the waiting nodes may start again, after they were shut down."""
    waiting = format_nodes_of(cluster, _find_waiting_nodes(cluster))
    if _is_any_connected(cluster, find_unmarked_stale_nodes(cluster)):
        survivor = format_nodes_of(cluster, [min(lost)])
        return f"leave {waiting} off until you have run `{TAKE_OVER_COMMAND}` on {survivor}"
    return f"start {waiting} again when {format_nodes_of(cluster, lost)} {has_or_have(lost)} quorum"


def _advise_taking_over(cluster: Cluster, lost: Collection[int]) -> Steps:
    """Return the last resort, which abandons the copy of the awaited nodes."""
    # Both commands confirm that all lost holders are off, not only the awaited ones.
    released = [holder.node for holder in cluster.holders if not holder.connected]
    released_names = format_nodes_of(cluster, released)
    waiting_nodes = _find_waiting_nodes(cluster)
    waiting = format_nodes_of(cluster, waiting_nodes)
    # The command refuses if several nodes wait: the others would use their quorum before the mark.
    # A forced node has run it already.
    is_forced = _is_waiting_node_forced(cluster)
    can_take_over = len(waiting_nodes) == 1 and not is_forced
    last_resort = LastResort(
        case=f"only if {format_nodes_of(cluster, lost)} cannot start",
        warning=TAKEOVER_WARNING if can_take_over else RELEASE_WARNING,
        loss=LOST_CHANGES_WARNING.format(old=format_nodes_of(cluster, lost)),
    )

    title = f"unplug the power {'cable' if len(released) == 1 else 'cables'} of {released_names}"
    was_shut_down = _needs_safe_order(cluster) or not has_boot_guard(cluster)
    if was_shut_down and not is_forced:
        title += f", then start {waiting} again"
    unplug = Step(
        title=title,
        caution=f"if {released_names} {is_or_are(released)} still running, guests can run on two "
        "nodes and corrupt their disks",
        last_resort=last_resort,
    )
    release = Step(
        title=f"release {released_names}",
        caution=advise_after_release(cluster, lost),
        command=format_command("thirdvote", "release", cluster.name),
        action=StepAction.RELEASE,
        manual=manual.RELEASE,
        last_resort=last_resort,
    )
    if not can_take_over:
        return unplug, release

    take_over = Step(
        title=f"take over on {waiting}",
        text="use SSH or the console. Read the plan, and type `yes`",
        host=waiting,
        command=TAKE_OVER_COMMAND,
        action=StepAction.TAKE_OVER,
        manual=manual.TAKEOVER,
        last_resort=last_resort,
    )
    if has_take_over_command(cluster):
        return unplug, take_over
    # The router may be one of the guests, so a download may be impossible until there is quorum.
    return (
        unplug,
        replace(take_over, text=MISSING_COMMAND_TEXT),
        replace(release, title=f"{release.title} instead if you cannot get that command yet"),
    )


def _mark_step(cluster: Cluster | Absent, stale: Collection[int]) -> Step:
    text = "use a root shell"
    if isinstance(cluster, Absent) or not has_take_over_command(cluster):
        text += f". {capitalize(MISSING_COMMAND_TEXT)}"
    return Step(
        title=f"finish the takeover before you start {format_nodes_of(cluster, stale)}",
        text=text,
        host=format_surviving_node(cluster, stale),
        command=TAKE_OVER_COMMAND,
        action=StepAction.TAKE_OVER,
        manual=manual.TAKEOVER,
    )


def _needs_safe_order(cluster: Cluster) -> bool:
    """Return whether the waiting nodes have to be off while the awaited ones start.

    Without the boot guard, they would start guests before /etc/pve is synchronised. And if their
    own copy was abandoned in an earlier takeover, it could replace a current copy that is unmarked.
    """
    if _is_waiting_node_forced(cluster):
        return False
    if is_newest_copy_unknown(cluster):
        # No node gets the vote alone, so shutting one down would only swap the roles.
        return False
    has_abandoned_copy = _is_any_connected(cluster, find_unmarked_stale_nodes(cluster))
    return has_abandoned_copy or not has_boot_guard(cluster)


def _is_waiting_node_forced(cluster: Cluster) -> bool:
    """Return whether a single node waits, and has quorum although it was denied the vote."""
    waiting_ids = _find_waiting_nodes(cluster)
    waiting = [node for node in cluster.nodes if node.node in waiting_ids]
    return [(node.quorate, node.last_ack_or_nack) for node in waiting] == [(True, "nack")]


def _is_forced_takeover_complete(cluster: Cluster) -> bool:
    """Return whether a forced node has marked its copy, and has quorum while it awaits the vote.

    Without that quorum, a node that starts would get the vote, and could start guests again.
    """
    return cluster.marked_early and any(node.quorate for node in cluster.nodes)


def _can_rejoin_before_vote(cluster: Cluster) -> bool:
    """Return whether the other nodes may return to a forced node that still awaits the vote.

    If an earlier release was left unmarked, the arbitrator would take that reunion for the return
    of a stale node, and warn of guests that run twice. The vote settles which copy is current.
    """
    has_unmarked_release = bool(find_stale_nodes(cluster)) and not cluster.marked
    return _is_forced_takeover_complete(cluster) and not has_unmarked_release


def is_newest_copy_unknown(cluster: Cluster) -> bool:
    """Return whether the ledger was lost or stale. The waiting node is then awaited, too."""
    return any(holder.connected for holder in find_awaited_holders(cluster))


def _is_takeover_in_doubt(cluster: Cluster | Absent) -> bool:
    """Return whether copies have diverged, but the ledger cannot say which is the current one."""
    if not find_unmarked_stale_nodes(cluster):
        return False
    if isinstance(cluster, Absent):
        return not cluster.last
    # A confirmation means that an administrator has chosen the copy.
    return is_newest_copy_unknown(cluster) and not _find_confirmed_nodes(cluster)


def _may_run_guests_twice(cluster: Cluster | Absent) -> bool:
    if cluster.may_run_twice:
        return True
    if isinstance(cluster, Absent):
        return False
    # The arbitrator records a rejoin only when it grants the vote, which can take a moment longer.
    return not cluster.marked and _have_met(cluster, find_stale_nodes(cluster))


def _have_met(cluster: Cluster, stale: Collection[int]) -> bool:
    """Return whether some membership has both stale nodes and others."""
    for node in cluster.nodes:
        members = {peer.node for peer in node.membership_list}
        if members.intersection(stale) and members.difference(stale):
            return True
    return False


def find_stale_nodes(cluster: Cluster) -> list[int]:
    """Return the nodes whose copy was abandoned in a takeover, and that have not rejoined."""
    return [node for node in cluster.released if node not in cluster.rejoined]


def find_unmarked_stale_nodes(cluster: Cluster | Absent) -> list[int]:
    """Return the stale nodes that have to stay away until the current copy is marked."""
    if cluster.marked:
        return []
    if isinstance(cluster, Absent):
        return list(cluster.released)
    stale = find_stale_nodes(cluster)
    return [] if cluster.marked_early or _have_met(cluster, stale) else stale


def _find_confirmed_nodes(cluster: Cluster) -> list[int]:
    """Return the nodes that were confirmed to be off, while the vote waits for their watchdogs."""
    return [
        holder.node
        for holder in cluster.holders
        if holder.why == ReasonCode.HA_GUESTS and not holder.connected
    ]


def format_surviving_node(cluster: Cluster | Absent, stale: Collection[int]) -> str:
    """Name the node on which to run a command. One with the vote is preferred."""
    if isinstance(cluster, Absent):
        return format_nodes_of(cluster, cluster.last[:1])
    survivors = [node for node in cluster.nodes if node.node not in stale]
    if not survivors:
        return "the node that had quorum last"
    survivor = min(survivors, key=lambda node: (not node.has_vote, node.node))
    return format_nodes_of(cluster, [survivor.node])


def _find_awaited_lost_nodes(cluster: Cluster) -> list[int]:
    return [holder.node for holder in find_awaited_holders(cluster) if not holder.connected]


def _find_waiting_nodes(cluster: Cluster) -> list[int]:
    # A lost node stays in `cluster.nodes` until its connection has timed out.
    lost = _find_awaited_lost_nodes(cluster)
    return [node.node for node in cluster.nodes if node.node not in lost]


def _is_any_connected(cluster: Cluster, node_ids: Collection[int]) -> bool:
    return any(node.node in node_ids for node in cluster.nodes)


def _its(owners: Sized) -> str:
    return "its" if len(owners) == 1 else "their"
