"""Tests for the limits that the watchdog of Proxmox VE's HA puts on a failover."""

import pytest

from thirdvote.core.portable.fault_tolerance import count_reported_votes
from thirdvote.core.portable.outlook import Facts, assess
from thirdvote.core.portable.quorum_device import effective_token_ms, recommend_timeout_ms
from thirdvote.core.voting.failover_bounds import estimate_failover_s

ADVISED_TOKENS_MS = {2: 15_000, 3: 5_000, 4: 5_000, 5: 3_000, 6: 3_000}


def find_obstacle(nodes, **facts):
    facts.setdefault("uses_heuristics", False)
    return assess(Facts(count_reported_votes(range(1, nodes + 1), "lms", ()), **facts)).obstacle


@pytest.mark.parametrize(("nodes", "advised_ms"), ADVISED_TOKENS_MS.items())
def test_following_the_advice_clears_warning_and_note(nodes, advised_ms):
    token_ms = effective_token_ms(nodes, advised_ms)
    loses_several = nodes > 2
    timeout_ms = recommend_timeout_ms(token_ms)
    forecast_s = estimate_failover_s(token_ms, timeout_ms, nodes, loses_several=loses_several)

    risk = find_obstacle(nodes, token_ms=token_ms + 1)
    assert f"lower `token` to {advised_ms}," in risk.remedy
    assert ("several nodes" in risk.sentence) == loses_several
    assert not find_obstacle(nodes, token_ms=token_ms, failover_s=forecast_s)


@pytest.mark.parametrize("nodes", range(2, 17))
@pytest.mark.parametrize("uses_heuristics", [False, True])
def test_default_token_causes_no_warning(nodes, uses_heuristics):
    token_ms = effective_token_ms(nodes)
    assert not find_obstacle(
        nodes, token_ms=token_ms, consensus_ms=int(1.2 * token_ms), uses_heuristics=uses_heuristics
    )


def test_unknown_heuristics_do_not_excuse_a_raised_token():
    assert not find_obstacle(2, token_ms=10_000)
    assert find_obstacle(2, token_ms=10_000, uses_heuristics=None)


def test_expected_votes_of_a_removed_node_are_ignored():
    reported = [(0, 1), (1, 1), (2, 1), (3, 1)]
    assert count_reported_votes([1, 2], "ffsplit", reported, expected=4).total == 3


def test_only_an_obstacle_voids_a_tolerance():
    votes = count_reported_votes([1, 2], "ffsplit", ())
    blocked = assess(Facts(votes, wait_for_all=True))

    assert [blocked.confirm_tolerance(count) for count in (-1, 0, 1)] == [-1, 0, None]
    assert assess(Facts(votes, slow_nodes="pve1")).confirm_tolerance(1) == 1
