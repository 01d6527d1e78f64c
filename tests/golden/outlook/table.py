"""Print the outlook for each row of `RISKS`, and for the limits and exceptions of each row."""

from dataclasses import asdict, replace
from itertools import product
from math import inf
from pathlib import Path

from thirdvote.core.portable.fault_tolerance import count_reported_votes
from thirdvote.core.portable.outlook import Facts, announce_failover, assess
from thirdvote.core.portable.quorum_device import Dependency

PATH = Path(__file__).with_name("outlooks.txt")

PAIR = count_reported_votes([1, 2], "ffsplit", ())
FOUR = count_reported_votes([1, 2, 3, 4], "ffsplit", ())
LMS_PAIR = replace(PAIR, algorithm="lms")
HEALTHY = Facts(PAIR, uses_heuristics=False, has_timer=True, failover_s=11.94, expects_time=True)
ON_NODE_2 = [Dependency("name-server"), Dependency("router", 2)]

# Each entry changes the facts of a healthy cluster.
CHANGES = {
    "healthy": {},
    "assumed token": {"failover_s": 70.0, "assumption": " with `token: 3000`"},
    "overlap": {"overlap_s": 4.74, "overlap_remedy": "wait"},
    "endless overlap": {"overlap_s": inf, "overlap_remedy": "wait"},
    "ledger": {"is_ledger_failing": True},
    "guest": {"dependencies": [Dependency("arbitrator")], "failover_s": None},
    "node": {"dependencies": ON_NODE_2},
    "named node": {"dependencies": ON_NODE_2, "node_names": {2: "pve2"}},
    "name server": {"dependencies": ON_NODE_2[:1]},
    "expected votes": {"votes": replace(PAIR, expected=4), "failover_s": None},
    "expected votes, no timer": {"votes": replace(PAIR, expected=4), "has_timer": False},
    "wait_for_all": {"wait_for_all": True},
    "wait_for_all, lms": {"wait_for_all": True, "votes": LMS_PAIR, "failover_s": None},
    "wait_for_all, no wait": {"wait_for_all": True, "is_handover_safe": False},
    "no dead-peer detection": {"handover_s": inf, "failover_s": None},
    "missing time": {"failover_s": None, "seems_proxied": True},
    "no vote": {"failover_s": None, "expects_time": False},
    "token": {"token_ms": 15_001},
    "token, no timer": {"token_ms": 15_001, "has_timer": False},
    "token, outdated": {"token_ms": 15_001, "is_outdated": True},
    "token, no HA": {"token_ms": 15_001, "failover_s": 70.0, "needs_ha_warnings": False},
    "token, one node": {"token_ms": 15_000, "votes": replace(PAIR, nodes={1: 1})},
    "token, 2nodelms": {"token_ms": 3_001, "votes": replace(PAIR, algorithm="2nodelms")},
    "token, leases": {"token_ms": 15_000, "uses_heuristics": True, "uses_leases": True},
    "consensus": {"consensus_ms": 18_100},
    "highest consensus": {"consensus_ms": 18_000},
    "highest consensus, four nodes": {"consensus_ms": 7_560, "votes": FOUR},
    "token setting": {"token_setting_ms": 15_001},
    "highest token setting": {"token_setting_ms": 15_000},
    "token setting, leases": {"token_setting_ms": 15_001, "uses_leases": True},
    "longest forecast": {"failover_s": 60.0},
    "long forecast": {"failover_s": 60.1},
    "long forecast, four nodes": {"failover_s": 50.1, "votes": FOUR},
    "proxy": {"seems_proxied": True, "is_direct": False},
    "proxy or NAT, four nodes": {"seems_proxied": True, "votes": FOUR},
    "proxy, ledger": {"seems_proxied": True, "is_ledger_failing": True},
    "proxy, wait_for_all": {"seems_proxied": True, "wait_for_all": True, "failover_s": None},
    "proxy, slow path": {"seems_proxied": True, "slow_nodes": "pve1"},
}


def describe_outlook(name, outlook):
    """Yield what the screens would say, and the fields of each risk that have a value."""
    yield f"{name}: {outlook.describe_failover()}"
    recovery = outlook.describe_recovery(is_singular=True)
    yield f"  {outlook.describe_quorum() or 'no time'}; {recovery}"
    for risk in outlook.risks:
        yield f"  voids {risk.voids.value}"
        for key, value in asdict(risk).items():
            if value and key not in ("id", "voids"):
                yield f"    {key}: {value}"


def describe_promises(outlook):
    """Yield the statements that depend on the votes, also with nodes or the arbitrator down."""
    yield from map(outlook.describe_tolerance, (-1, 0, 1, 2))
    yield outlook.describe_share(1, node_count=2)
    yield outlook.describe_share(2, node_count=4)
    yield outlook.describe_recovery(is_singular=False, shows_time=False)
    yield announce_failover(outlook.failover_s)
    weighted = replace(LMS_PAIR, nodes={1: 3, 2: 1, 3: 1, 4: 1})
    needs_device = replace(weighted, nodes={1: 2, 2: 0, 3: 0}, device=2)
    for votes in (PAIR, replace(PAIR, device=0), FOUR, weighted, needs_device):
        yield f"{votes.nodes} + {votes.device}: {outlook.describe_losses(votes, str)}"
        for members, has_vote in product(([1], list(votes.nodes)[:3]), (True, False)):
            losses = outlook.describe_losses(votes, str, members, has_vote)
            yield f"  {members} {'with' if has_vote else 'without'} the vote: {losses}"


def render_table():
    lines = list(describe_promises(assess(HEALTHY)))
    for name, changes in CHANGES.items():
        lines += describe_outlook(name, assess(replace(HEALTHY, **changes)))
    return "\n".join([*lines, ""])
