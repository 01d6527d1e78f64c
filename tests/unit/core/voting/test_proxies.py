"""Tests for nodes behind a TCP proxy, which acknowledges data even for a node that is off."""

import pytest

from tests.support.fakes.world import SAFE_SETTINGS, VotingWorld, ring
from thirdvote.core.portable.reported_timeouts import ReportedTimeouts
from thirdvote.core.voting.failover_bounds import estimate_failover_s
from thirdvote.core.voting.interface import TimeoutsReported
from thirdvote.types import ClusterName, Vote

ACK = Vote.ACK

LOOPBACK = "127.0.0.1"
GATEWAY = "172.17.0.1"
DISTINCT_ADDRESSES = "192.0.2.{}"

# Approximately how long a hung daemon blocks the vote.
HANG_S = 30.0


def connect_pair(address, *, is_local=False):
    world = VotingWorld(SAFE_SETTINGS)
    world.address = address
    world.is_local = is_local
    return world, *world.connect_settled_cluster(1, 2)


def report_direct(world, direct):
    """Report whether the cluster reaches the arbitrator without a proxy."""
    timeouts = ReportedTimeouts(
        token_ms=3_000, timeout_ms=10_000, sync_timeout_ms=30_000, wait_for_all=False, direct=direct
    )
    world.step(TimeoutsReported(ClusterName(b"c"), timeouts))


def cut_power_and_measure_wait(world, survivor, lost, *, echo_age_s=0.0, detection_s=6.1):
    """Cut a node's power `echo_age_s` after its last echo, and return the survivor's wait.

    The wait is measured from the survivor's new ring.
    """
    world.pass_time(echo_age_s, survivor)
    lost.auto_reply = False
    lost.acks_tcp = True
    world.pass_time(detection_s, survivor)
    survivor.membership(ring(1, 14), 1)
    start = world.now
    while survivor.effective_vote is not ACK:
        world.pass_time(0.1)
        survivor.echo()
        assert world.now < start + 2 * HANG_S
    return world.now - start


@pytest.mark.parametrize(
    ("address", "is_local", "is_proxy"),
    [
        (LOOPBACK, True, True),
        (GATEWAY, False, True),
        (f"::ffff:{GATEWAY}", False, True),
        ("fd00::1", False, True),
        (DISTINCT_ADDRESSES, True, True),
        (DISTINCT_ADDRESSES, False, False),
        ("8.8.8.8", False, False),
        ("::ffff:8.8.8.8", False, False),
    ],
    ids=[
        "on this host",
        "on another host",
        "IPv4 in IPv6",
        "IPv6",
        "keeps addresses",
        "no proxy",
        "a router",
        "a router, IPv4 in IPv6",
    ],
)
def test_power_cut_looks_like_hang_only_without_proxy(address, is_local, is_proxy):
    world, node1, node2 = connect_pair(address, is_local=is_local)
    assert [node.through_proxy for node in world.snapshot().nodes] == [is_proxy, is_proxy]

    wait_s = cut_power_and_measure_wait(world, node1, node2)
    if is_proxy:
        assert wait_s < HANG_S / 2
    else:
        assert wait_s > HANG_S - 3


@pytest.mark.parametrize("echo_age_s", [0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0, 7.9])
def test_vote_moves_within_published_bound(echo_age_s):
    world, node1, node2 = connect_pair(GATEWAY)
    bound_s = world.snapshot().bounds.handover_s
    wait_s = cut_power_and_measure_wait(world, node1, node2, echo_age_s=echo_age_s)

    assert wait_s <= bound_s


@pytest.mark.parametrize("is_reported_first", [True, False])
def test_hung_daemon_behind_nat_blocks(is_reported_first):
    """The nodes reported a direct connection, so the TCP acknowledgments are their own."""
    world = VotingWorld(SAFE_SETTINGS)
    world.address = GATEWAY
    if is_reported_first:
        report_direct(world, direct=True)
    node1, node2 = world.connect_settled_cluster(1, 2)
    if not is_reported_first:
        report_direct(world, direct=True)
    assert [node.through_proxy for node in world.snapshot().nodes] == [False, False]

    wait_s = cut_power_and_measure_wait(world, node1, node2)
    assert wait_s > HANG_S - 3


@pytest.mark.parametrize("direct", [None, False])
def test_proxy_is_assumed_unless_reported_direct(direct):
    world, node1, node2 = connect_pair(GATEWAY)
    report_direct(world, direct)
    assert [node.through_proxy for node in world.snapshot().nodes] == [True, True]

    wait_s = cut_power_and_measure_wait(world, node1, node2)
    assert wait_s < HANG_S / 2


@pytest.mark.parametrize("detection_s", [2.0, 6.1, 12.0, 20.0, 40.0])
@pytest.mark.parametrize("echo_age_s", [0.0, 4.0, 7.9])
def test_wrong_direct_report_never_shortens_wait(echo_age_s, detection_s):
    """The path may have changed since the report, and now lead through a proxy."""

    def measure_wait(direct):
        world, node1, node2 = connect_pair(GATEWAY)
        report_direct(world, direct)
        return cut_power_and_measure_wait(
            world, node1, node2, echo_age_s=echo_age_s, detection_s=detection_s
        )

    without_report = measure_wait(direct=None)
    with_report = measure_wait(direct=True)

    assert with_report >= without_report


def test_proxy_flag_lasts_until_reconnect():
    """While the other node is off, there is no address to compare with."""
    world, _, node2 = connect_pair(GATEWAY)
    node2.leave()
    (node,) = world.snapshot().nodes

    assert node.through_proxy


def test_clusters_may_share_private_address():
    world = VotingWorld(SAFE_SETTINGS)
    world.address = GATEWAY
    for cluster in (b"a", b"b"):
        world.join(1, 1, 2, cluster=cluster)
        (node,) = world.snapshot(cluster).nodes
        assert not node.through_proxy


def test_bound_allows_for_undelivered_echo_reply():
    direct_s = estimate_failover_s(token_ms=3000, timeout_ms=10_000)
    proxied_s = estimate_failover_s(token_ms=3000, timeout_ms=10_000, through_proxy=True)
    assert proxied_s > direct_s + 1

    world, _, _ = connect_pair(GATEWAY)
    assert "up to 24 s" in world.snapshot().bounds.advice
