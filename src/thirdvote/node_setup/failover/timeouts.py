"""Choose the timeouts of the quorum device, and warn if a watchdog cannot wait for the vote.

`timeout` determines how long failover takes after a power cut, so it should be as short as the
connection to the arbitrator allows. `sync_timeout` is how long Corosync waits for the vote after a
membership change. It is lowered only for SBD, which would otherwise reset nodes (see `sbd`).

SBD is Pacemaker's watchdog daemon. There is a *conflict* if `sync_timeout` exceeds its watchdog
timeout. The outcome then depends on how long the vote can take to arrive (`longest_wait_ms`):

    in time for the watchdog       Lower `sync_timeout` to the watchdog timeout.
    too late, with a shared disk   Leave `sync_timeout` alone, because SBD tolerates the conflict.
    too late, without a disk       Fail, and tell the user to raise the watchdog timeout.

Without a conflict, SBD still fences a diskless node that gets its vote too late, so `sync_timeout`
limits the `timeout` of a connected cluster. Only the user may raise `sync_timeout`, because SBD and
the arbitrator's `sync-timeout` setting must change first.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from math import ceil, inf

from thirdvote.core.portable.parsing import looks_like_ip_address
from thirdvote.core.portable.quorum_device import (
    DEFAULT_SYNC_TIMEOUT_MS,
    DEFAULT_TIMEOUT_MS,
    DEFAULT_TOKEN_MS,
    MIN_DEVICE_TIMEOUT_MS,
    TIMEOUT_TO_TOKEN_RATIO,
    TOKEN_TIMEOUT_KEY,
    effective_token_ms,
    recommend_timeout_ms,
    slowest_round_trip_ms,
)
from thirdvote.errors import UserError
from thirdvote.node_setup.conf.cluster import ConfiguredCluster
from thirdvote.node_setup.conf.conf_edit import (
    CONNECT_TIMEOUT_KEY,
    Timeouts,
    find_chosen_timeout_ms,
)
from thirdvote.node_setup.conf.corosync_conf import ConfigDocument
from thirdvote.node_setup.execution.host import (
    NODE_DAEMON_UNIT,
    Host,
    LinePrinter,
    Systemd,
    map_hosts,
)
from thirdvote.node_setup.nodes import sbd
from thirdvote.node_setup.nodes.network_path import (
    DNS_ORDER_HINT,
    FIND_REACHABLE_ADDRESS_SCRIPT,
    find_fixed_first_address,
    order_warning,
    resolve,
)
from thirdvote.node_setup.nodes.running_cluster import RunningCluster, read_cmap_value, read_highest
from thirdvote.node_setup.nodes.sbd import SbdConfig

# The number of connections that measure the round trip time. They take about a second in all.
ROUND_TRIP_SAMPLES = 20

# corosync-qdevice's connect timeout under Corosync's default `timeout`. It includes the DNS lookup.
CONNECT_TIMEOUT_MS = 8_000

HEURISTICS_MODE_KEY = "quorum.device.heuristics.mode"


def choose_timeouts(
    cluster: RunningCluster,
    services: Systemd,
    arbitrator: str,
    port: int,
    timeout_ms: int | None,
    print_line: LinePrinter,
) -> Timeouts:
    """Choose the timeouts and explain them to the user, without changing the cluster.

    If `timeout_ms` is None, it is derived from the round trip time to the arbitrator. A timeout
    that the user chose earlier stays instead, unless SBD or the token timeout makes it unsafe.

    Raises:
        UserError: If SBD's watchdog timeout is too short for the vote to arrive.
    """
    timeouts = _choose_vote_timeouts(cluster, services, arbitrator, port, timeout_ms, print_line)
    chosen_ms = timeout_ms or find_chosen_timeout_ms(cluster.conf_text)
    is_chosen = chosen_ms is not None and timeouts.timeout_ms == chosen_ms
    timeouts = replace(timeouts, is_chosen=is_chosen)
    if looks_like_ip_address(arbitrator):
        return timeouts

    first_addresses = map_hosts(
        cluster.hosts, lambda host: find_fixed_first_address(host, arbitrator)
    )
    for host, address in zip(cluster.hosts, first_addresses):
        if address and services.unit(host) != NODE_DAEMON_UNIT:
            print_line(f"note: {host.name}: {order_warning(arbitrator, address)}. {DNS_ORDER_HINT}")

    if not _needs_connect_timeout(cluster, arbitrator, timeouts):
        return timeouts
    print_line(
        f"{CONNECT_TIMEOUT_KEY} becomes {CONNECT_TIMEOUT_MS} ms: "
        "if the first DNS server is down, the node asks the next server only after 5 s"
    )
    return replace(timeouts, connect_ms=CONNECT_TIMEOUT_MS)


def _needs_connect_timeout(cluster: RunningCluster, name: str, timeouts: Timeouts) -> bool:
    """Return whether to set connect_timeout, so that a short `timeout` leaves time for DNS."""
    if (timeouts.timeout_ms or _configured_timeout_ms(cluster)) >= DEFAULT_TIMEOUT_MS:
        return False
    if ConfigDocument(cluster.conf_text).value(CONNECT_TIMEOUT_KEY):
        return False
    # If several arbitrators share the name, nodes must give up quickly on a silent address.
    addresses = resolve(cluster.hosts[0], name)
    ipv6_count = sum(":" in address for address in addresses)
    ipv4_count = len(addresses) - ipv6_count
    return max(ipv4_count, ipv6_count) == 1


def _configured_timeout_ms(cluster: RunningCluster) -> int:
    device = cluster.config.device
    return (device.timeout_ms if device else None) or DEFAULT_TIMEOUT_MS


def _choose_vote_timeouts(
    cluster: RunningCluster,
    services: Systemd,
    arbitrator: str,
    port: int,
    timeout_ms: int | None,
    print_line: LinePrinter,
) -> Timeouts:
    """Choose `timeout` unless it is given, and `sync_timeout` if SBD requires it."""
    device = cluster.config.device
    sync_ms = (device.sync_timeout_ms if device else None) or DEFAULT_SYNC_TIMEOUT_MS
    sbd_configs = sbd.find_configs(cluster.hosts)
    conflict = _find_strictest_sbd(sbd_configs, sync_ms)
    has_diskless_sbd = any(not config.has_disk for config in sbd_configs)
    limit_ms = sync_ms if has_diskless_sbd and device and not conflict else inf
    is_user_choice = timeout_ms is not None
    explanation = ""
    if timeout_ms is None:
        max_wait_ms = conflict.sync_timeout_ms if conflict else limit_ms
        # Only without a shared disk does SBD fence a node whose vote is late.
        fence_after_ms = max_wait_ms if has_diskless_sbd else inf
        timeout_ms, explanation = _recommend_timeout(
            cluster, services, arbitrator, port, max_wait_ms, fence_after_ms, print_line
        )
    if timeout_ms and limit_ms < inf:
        timeout_ms = _limit_for_sbd(cluster, timeout_ms, sync_ms, is_user_choice, print_line)
    if explanation and (device is None or timeout_ms != _configured_timeout_ms(cluster)):
        print_line(explanation)
    if conflict is None:
        return Timeouts(timeout_ms)

    # Work out how long Corosync must be able to wait for the vote. `conflict.sync_timeout_ms` is
    # the longest wait that SBD allows.
    needed_ms: float
    if uses_heuristics(cluster):
        # We do not know how long the heuristics take, so sync_timeout cannot be lowered.
        needed_ms = sync_ms
    elif timeout_ms:
        needed_ms = longest_wait_ms(timeout_ms, read_token_ms(cluster))
    else:
        # All nodes run `thirdvote node`, which is fast with any timeout.
        needed_ms = 0.0

    if needed_ms <= conflict.sync_timeout_ms:
        return _lower_sync_timeout(cluster, conflict, timeout_ms, print_line)
    if conflict.has_disk:
        # The conflict can stay: SBD does not reset a node that still has its shared disk.
        return Timeouts(timeout_ms)
    needed_s = ceil(needed_ms / 1000)
    if timeout_ms and not uses_heuristics(cluster):
        # The cluster has to restart anyway, so ask for a time that covers several lost nodes too.
        needed_s = _worst_wait_s(cluster.config, timeout_ms, read_token_ms(cluster))
    raise _watchdog_too_short_error(conflict, needed_s, is_user_choice)


def _find_strictest_sbd(configs: Sequence[SbdConfig], sync_ms: int) -> SbdConfig | None:
    """Return the strictest SBD that conflicts with `sync_ms`, preferring those without a disk."""
    conflicts = [config for config in configs if config.conflicts_with(sync_ms)]
    diskless = [conflict for conflict in conflicts if not conflict.has_disk]
    candidates = diskless or conflicts
    return candidates[0] if candidates else None


def _limit_for_sbd(
    cluster: RunningCluster,
    timeout_ms: int,
    sync_ms: int,
    is_user_choice: bool,
    print_line: LinePrinter,
) -> int:
    """Return `timeout_ms`, unless it is an increase with which the vote can outlast `sync_ms`."""
    token_ms = read_token_ms(cluster)
    configured_ms = _configured_timeout_ms(cluster)
    is_too_long = longest_wait_ms(timeout_ms, token_ms) > sync_ms
    if is_too_long and timeout_ms > configured_ms and not is_user_choice:
        print_line(
            f"quorum.device.timeout is not raised to {timeout_ms} ms, "
            "because SBD could then fence a surviving node"
        )
        timeout_ms = configured_ms
        # The current timeout may be too long as well.
        is_too_long = longest_wait_ms(timeout_ms, token_ms) > sync_ms
    if not is_too_long:
        return timeout_ms

    needed_s = _worst_wait_s(cluster.config, timeout_ms, token_ms)
    danger = (
        f"SBD could fence a surviving node: quorum.device.sync_timeout is {sync_ms} ms, and with "
        f"a timeout of {timeout_ms} ms, the arbitrator's vote can take {needed_s} s"
    )
    if timeout_ms > configured_ms:
        raise UserError(danger, f"choose a shorter --timeout, or {_longer_wait_hint(needed_s)}")
    # An error would keep this cluster from renewing its certificate. Reconnecting passes the old
    # timeout as the user's choice, so a measurement may still find a shorter one.
    alternative = "run the task `tune` without --timeout, or " if is_user_choice else ""
    print_line(f"warning: {danger}. To prevent that, {alternative}{_longer_wait_hint(needed_s)}")
    return timeout_ms


def _longer_wait_hint(wait_s: int) -> str:
    return f'follow "Wait longer for the vote" in docs/pacemaker.md, with {wait_s} s'


def _lower_sync_timeout(
    cluster: RunningCluster, conflict: SbdConfig, timeout_ms: int | None, print_line: LinePrinter
) -> Timeouts:
    """Return timeouts that SBD accepts, and print their consequences."""
    print_line(
        f"quorum.device.sync_timeout becomes {conflict.sync_timeout_ms} ms: "
        f"with a longer one, SBD on {conflict.node} would fence that node"
    )
    warning = _late_vote_warning(cluster, conflict, timeout_ms) if timeout_ms else ""
    if warning:
        print_line(warning)
    return Timeouts(timeout_ms, sync_ms=conflict.sync_timeout_ms, is_late_for_sbd=bool(warning))


def _watchdog_too_short_error(
    conflict: SbdConfig, needed_s: int, is_user_choice: bool
) -> UserError:
    alternative = "choose a shorter --timeout, or " if is_user_choice else ""
    return UserError(
        f"SBD would fence {conflict.node}: its watchdog waits {conflict.watchdog_s} s, "
        f"and the arbitrator's vote can take {needed_s} s",
        f"{alternative}{_longer_wait_hint(needed_s)}",
    )


def longest_wait_ms(timeout_ms: int, token_ms: int) -> float:
    """Return the longest time from a surviving node's new membership until it has the vote.

    This is an upper bound on the wait after a power cut, as `core/voting/release_time.py` computes
    it. It does not allow for heuristics, `NodeTiming.one_way_delay`, or a node that has just
    joined. With T for `timeout_ms`, the lost node may stay quorate for the longer of two times:

    * 1.8 T covers a daemon that votes for two more heartbeats of 0.8 T each. It also covers one
      heartbeat plus T, after which Corosync drops a vote that is no longer confirmed.
    * 0.95 T covers a daemon that has given up, sleeps for 0.45 T, and then waits 0.5 T for its next
      poll. Corosync needs 0.19 token timeouts to act on that poll, which the 0.36 covers.

    The 250 ms cover the arbitrator's safety margin, and nodes that notice a loss at slightly
    different times.
    """
    return max(1.8 * timeout_ms, 0.95 * timeout_ms + 0.36 * max(token_ms, DEFAULT_TOKEN_MS)) + 250


def longest_wait_after_multi_loss_ms(timeout_ms: int, token_ms: int, nodes: int) -> float:
    """Like `longest_wait_ms`, but for several nodes that are lost at once.

    Those nodes may form one more membership among themselves, which the arbitrator cannot see. In
    `extra_ms`, the 3.1 token timeouts cover the 2.82 that Corosync needs to form it and to act on a
    poll, and half of `timeout_ms` is the wait for that poll. The other term is the same as in
    `longest_wait_ms`.
    """
    assumed_ms = max(token_ms, effective_token_ms(nodes))
    extra_ms = max(0.5 * timeout_ms + 3.1 * assumed_ms, 0.95 * timeout_ms + 0.36 * assumed_ms) + 250
    return longest_wait_ms(timeout_ms, assumed_ms) + extra_ms


def _worst_wait_s(config: ConfiguredCluster, timeout_ms: int, token_ms: int) -> int:
    """Return how long the vote can take after the worst loss that the cluster should survive."""
    if config.may_move_vote_after_multi_loss:
        wait_ms = longest_wait_after_multi_loss_ms(timeout_ms, token_ms, len(config.nodes))
    else:
        wait_ms = longest_wait_ms(timeout_ms, token_ms)
    return ceil(wait_ms / 1000)


def _late_vote_warning(cluster: RunningCluster, conflict: SbdConfig, timeout_ms: int) -> str:
    """Return a warning if the vote can be too late for SBD after several nodes fail, or else ""."""
    wait_s = _worst_wait_s(cluster.config, timeout_ms, read_token_ms(cluster))
    if not cluster.config.may_move_vote_after_multi_loss or wait_s <= conflict.watchdog_s:
        return ""
    return (
        "warning: if several nodes are lost together, SBD fences the others, because the vote "
        f"can take {wait_s} s. To prevent that, SBD needs a longer watchdog timeout: "
        f"{_longer_wait_hint(wait_s)}"
    )


def _recommend_timeout(
    cluster: RunningCluster,
    services: Systemd,
    arbitrator: str,
    port: int,
    max_wait_ms: float,
    fence_after_ms: float,
    print_line: LinePrinter,
) -> tuple[int | None, str]:
    """Return a quorum.device.timeout, or None to leave it unchanged, and any explanation.

    `max_wait_ms` is the limit that SBD puts on `longest_wait_ms`, or `inf` if there is none.
    `fence_after_ms` is the same limit if SBD enforces it, so that it overrides the user's choice.
    """
    if uses_leases(cluster, services):
        return None, ""
    if uses_heuristics(cluster):
        return None, "heuristics need a long timeout. If yours are fast, add --timeout MS"

    token_ms = read_token_ms(cluster)
    samples = map_hosts(cluster.hosts, lambda host: _measure_connect_times(host, arbitrator, port))
    round_trip_ms = slowest_round_trip_ms(samples)
    timeout_ms = recommend_timeout_ms(token_ms, round_trip_ms)
    # If that is too slow for SBD, use the shortest timeout that the network allows, if it helps.
    # A token timeout of 0 removes the lower bound that it would impose.
    shortest_ms = recommend_timeout_ms(0, round_trip_ms, MIN_DEVICE_TIMEOUT_MS)
    is_too_slow = longest_wait_ms(timeout_ms, token_ms) > max_wait_ms
    if is_too_slow and longest_wait_ms(shortest_ms, token_ms) <= max_wait_ms:
        timeout_ms = shortest_ms

    chosen_ms = find_chosen_timeout_ms(cluster.conf_text)
    if chosen_ms and chosen_ms != timeout_ms:
        override = f"the chosen timeout of {chosen_ms} ms is replaced, because"
        if chosen_ms > timeout_ms and longest_wait_ms(chosen_ms, token_ms) > fence_after_ms:
            return timeout_ms, f"{override} SBD could fence a surviving node"
        if chosen_ms < min(timeout_ms, TIMEOUT_TO_TOKEN_RATIO * token_ms):
            return timeout_ms, f"{override} it is too short for a token timeout of {token_ms} ms"
        advice = "For the usual value"
        if timeout_ms > max(chosen_ms, recommend_timeout_ms(token_ms)):
            advice = "The link to the arbitrator was slow or lost packets. To allow for that"
        print_line(
            f"quorum.device.timeout stays at {chosen_ms} ms. {advice}, add --timeout {timeout_ms}"
        )
        return chosen_ms, ""

    if recommend_timeout_ms(token_ms) == DEFAULT_TIMEOUT_MS == timeout_ms:
        return timeout_ms, f"failover is slow, because of a token timeout of {token_ms} ms"
    if timeout_ms == DEFAULT_TIMEOUT_MS:
        problem = f"has a round trip of {round_trip_ms:.0f} ms"
        if round_trip_ms == inf:
            problem = "loses packets"
        return timeout_ms, f"failover is slow, because the link to the arbitrator {problem}"
    if timeout_ms < _configured_timeout_ms(cluster):
        return timeout_ms, ""
    return timeout_ms, "failover becomes slower, so that a pause of the arbitrator costs no quorum"


def uses_leases(cluster: RunningCluster, services: Systemd) -> bool:
    """Return whether every node is known to run `thirdvote node`."""
    return not cluster.manual_nodes and all(
        services.unit(host) == NODE_DAEMON_UNIT for host in cluster.hosts
    )


def uses_heuristics(cluster: RunningCluster) -> bool:
    """Return whether any node runs heuristics after a membership change."""
    modes = map_hosts(cluster.hosts, lambda host: read_cmap_value(host, HEURISTICS_MODE_KEY))
    return any(mode in ("on", "sync") for mode in modes)


def _measure_connect_times(host: Host, address: str, port: int) -> list[float]:
    """Time `ROUND_TRIP_SAMPLES` connections to the arbitrator, in ms. Failures count as `inf`.

    This uses bash, because thirdvote may not be installed on the node. If the arbitrator answers,
    its name is resolved only once.
    """
    # Connect to the address $1 at port $2, and print each successful attempt's duration in ns.
    script = (
        f"{FIND_REACHABLE_ADDRESS_SCRIPT}"
        f"for try in $(seq {ROUND_TRIP_SAMPLES}); do start=$(date +%s%N); "
        '{ : 3<>"/dev/tcp/$1/$2"; } 2> /dev/null && echo $(($(date +%s%N) - start)); '
        "sleep 0.05; done"
    )
    result = host.run("timeout", "30", "bash", "-c", script, "bash", address, str(port))
    times_ms = [int(line) / 1e6 for line in result.text.split() if line.isdigit()]
    return times_ms + [inf] * (ROUND_TRIP_SAMPLES - len(times_ms))


def read_token_ms(cluster: RunningCluster) -> int:
    """Return the longest token timeout on any node, or the default if no node reports one."""
    return read_highest(cluster, TOKEN_TIMEOUT_KEY) or effective_token_ms(len(cluster.config.nodes))
