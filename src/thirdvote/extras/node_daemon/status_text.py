"""Format the status that corosync-qdevice-tool prints, byte for byte as the stock daemon does."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from thirdvote.common.qdevice.settings import HeuristicsMode
from thirdvote.core.protocol.stock_text import (
    ALGORITHM_LABELS,
    HEURISTICS_LABELS,
    TLS_LABELS,
    format_tie_breaker,
)
from thirdvote.extras.node_daemon.core import HeuristicsTrigger, QdeviceStateMachine
from thirdvote.types import Algorithm, Heuristics, NodeInfo, NodeState, TlsSupport

HEURISTICS_MODE_LABELS = {
    HeuristicsMode.OFF: "Disabled",
    HeuristicsMode.ON: "Enabled",
    HeuristicsMode.SYNC: "Enabled only on sync",
}
NODE_STATE_LABELS = {
    None: "unknown",
    NodeState.MEMBER: "member",
    NodeState.DEAD: "dead",
    NodeState.LEAVING: "leaving",
}


def format_status(
    core: QdeviceStateMachine,
    configured_tls: TlsSupport,
    expected_votes: int,
    last_poll: tuple[str, bool] | None,
    format_time: Callable[[float], str],
    verbose: bool,
) -> str:
    """Return the reply to the tool's `status` command.

    Args:
        last_poll: The formatted time of the last poll and whether it cast the vote, if any.
        format_time: Converts a time of the state machine to text such as 2026-11-24T04:13:14.
    """
    lines = (
        *_device_section(core, expected_votes, last_poll, verbose),
        "",
        *_network_section(core, configured_tls, format_time, verbose),
    )
    return "".join(f"{line}\n" for line in lines)


def _device_section(
    core: QdeviceStateMachine,
    expected_votes: int,
    last_poll: tuple[str, bool] | None,
    verbose: bool,
) -> Iterator[str]:
    settings = core.settings
    state = core.corosync_state
    yield "Qdevice information"
    yield "-------------------"
    yield "Model:\t\t\tNet"
    yield f"Node ID:\t\t{settings.identity.node_id}"
    if verbose:
        yield f"HB interval:\t\t{settings.timeout_ms}ms"
        yield f"Sync HB interval:\t{settings.sync_timeout_ms}ms"
    if state.config_version is not None:
        yield f"Configuration version:\t{state.config_version}"
    yield "Configured node list:"
    for index, node in enumerate(state.config):
        yield f"    {index}\tNode ID = {_format_configured_node(node)}"
    if verbose:
        yield f"Heuristics:\t\t{HEURISTICS_MODE_LABELS[settings.heuristics.mode]}"
        yield f"Ring ID:\t\t{state.ring_id}"
    member_ids = ", ".join(str(node.node_id) for node in state.members)
    yield f"Membership node list:\t{member_ids}"
    if verbose:
        yield f"Quorate:\t\t{_yes_no(state.quorate)}"
        yield "Quorum node list:"
        for index, node in enumerate(state.quorum):
            yield f"    {index}\tNode ID = {node.node_id}, State = {NODE_STATE_LABELS[node.state]}"
        yield f"Expected votes:\t\t{expected_votes}"
        polled_at, cast_vote = last_poll or ("Never", False)
        yield f"Last poll call:\t\t{polled_at}{_vote_suffix(cast_vote)}"


def _network_section(
    core: QdeviceStateMachine,
    configured_tls: TlsSupport,
    format_time: Callable[[float], str],
    verbose: bool,
) -> Iterator[str]:
    settings = core.settings
    identity = settings.identity
    address = core.addresses.current or f"{settings.host}:{settings.port}"
    yield "Qdevice-net information"
    yield "----------------------"
    yield f"Cluster name:\t\t{identity.cluster_name.decode('utf-8', 'replace')}"
    yield f"QNetd host:\t\t{address}"
    if verbose:
        if settings.ip_version:
            yield f"Force IP version:\t{settings.ip_version}"
        connect_timeout_ms = identity.connect_timeout_ms
        if connect_timeout_ms is None:
            connect_timeout_ms = identity.heartbeat_ms
        yield f"Connect timeout:\t{connect_timeout_ms}ms"
        yield f"HB interval:\t\t{identity.heartbeat_ms}ms"
        yield f"VQ vote timer interval:\t{settings.timeout_ms // 2}ms"
        yield f"TLS:\t\t\t{TLS_LABELS[configured_tls]}"
    yield f"Algorithm:\t\t{ALGORITHM_LABELS[identity.algorithm]}"
    yield f"Tie-breaker:\t\t{format_tie_breaker(identity.tie_breaker)}"
    if verbose:
        is_polling = core.vote_caster.next_poll_at is not None
        casts_vote = is_polling and core.vote_caster.casts_vote
        yield f"KAP Tie-breaker:\t{_format_keep_active_partition(core)}"
        yield f"Poll timer running:\t{_yes_no(is_polling)}{_vote_suffix(casts_vote)}"
    yield f"State:\t\t\t{_format_connection_state(core)}"
    if settings.heuristics.mode is not HeuristicsMode.OFF:
        yield f"Heuristics result:\t{_format_heuristics(core, verbose)}"
    if verbose and core.is_connected:
        certificate_suffix = " (client certificate sent)" if core.certificate_sent else ""
        yield f"TLS active:\t\t{_yes_no(core.tls_active)}{certificate_suffix}"
        if core.connected_since is not None:
            yield f"Connected since:\t{format_time(core.connected_since)}"
        if core.last_echo_reply_at is not None:
            yield f"Echo reply received:\t{format_time(core.last_echo_reply_at)}"


def _format_configured_node(node: NodeInfo) -> str:
    if node.data_center_id:
        return f"{node.node_id}, Data center ID = {node.data_center_id}"
    return str(node.node_id)


def _format_connection_state(core: QdeviceStateMachine) -> str:
    if core.is_connected:
        return "Connected"
    return "Connect failed" if core.session is None else "Connecting"


def _format_keep_active_partition(core: QdeviceStateMachine) -> str:
    identity = core.settings.identity
    if identity.algorithm is Algorithm.TEST:
        return "Unsupported by algorithm"
    if identity.algorithm is not Algorithm.FFSPLIT:
        return "Algorithm hard-coded"
    if core.session is not None and not core.session.supports_keep_active_partition:
        return "Unsupported by QNetd"
    return "Enabled" if identity.keep_active_partition else "Disabled"


def _format_heuristics(core: QdeviceStateMachine, verbose: bool) -> str:
    latest = HEURISTICS_LABELS[core.corosync_state.heuristics]
    if not verbose:
        return latest
    triggers = (HeuristicsTrigger.REGULAR, HeuristicsTrigger.MEMBERSHIP, HeuristicsTrigger.CONNECT)
    details = []
    for trigger in triggers:
        result = core.heuristics_results.get(trigger, Heuristics.UNDEFINED)
        details.append(f"{trigger.name.lower()}: {HEURISTICS_LABELS[result]}")
    return f"{latest} ({', '.join(details)})"


def _vote_suffix(casts_vote: bool) -> str:
    return " (cast vote)" if casts_vote else ""


def _yes_no(value: bool) -> str:
    return "Yes" if value else "No"
