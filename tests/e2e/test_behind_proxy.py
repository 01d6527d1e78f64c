"""Tests for nodes that reach the arbitrator through a proxy or NAT.

A proxy acknowledges TCP data on behalf of a node without power, which must not be mistaken for a
hung daemon. Behind NAT, a hung daemon must not be mistaken for a power cut.
"""

import json
import re
import time
from functools import partial

import pytest

from tests.e2e.lab.arbitrator import WITHOUT_HA_GUESTS
from tests.e2e.lab.behind_proxy import (
    NAT_RULESET,
    ROUTER_ADDRESS,
    BridgedArbitrator,
    NatArbitrator,
    ProxiedArbitrator,
    start_proxy,
)
from tests.e2e.lab.faults import NODE_2_WINS, hang_daemon, select_faults
from tests.e2e.lab.fleet import Plan, run_in_parallel
from tests.e2e.lab.joining import joining_lab
from tests.e2e.lab.scene import Fault, heartbeat_s
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from thirdvote.core.portable.quorum_device import (
    DEFAULT_TIMEOUT_MS,
    DEFAULT_TOKEN_MS,
    RECOMMENDED_TIMEOUT_MS,
)
from thirdvote.core.voting.failover_bounds import estimate_failover_s

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

POWER_CUT = select_faults("node 2 without power")
# After this time, the vote is certainly in effect.
SETTLE_TIME_S = 10.0

# The allowance for a busy machine.
BUSY_MARGIN_S = 0.5

SHORT_TIMEOUT = Settings(timeout_ms=1250)
SHORT_TOKEN_AND_TIMEOUT = Settings(token_ms=QUICK_TOKEN_MS, timeout_ms=1250)

# The arbitrator behind a proxy and the cluster's settings, by name.
SETUPS = {
    "on its host, quick": (ProxiedArbitrator, SHORT_TOKEN_AND_TIMEOUT),
    "in a container, quick": (BridgedArbitrator, SHORT_TOKEN_AND_TIMEOUT),
    "in a container": (BridgedArbitrator, SHORT_TIMEOUT),
    "in a container, default times": (BridgedArbitrator, Settings()),
}

BACKEND_PORT = 6403


def build_plan(name, settings, kind, faults):
    """Return a plan for two nodes, whose faults strike at a random point of a heartbeat."""
    pause_s = (SETTLE_TIME_S, SETTLE_TIME_S + heartbeat_s(settings))
    return Plan(name, settings, nodes=2, kind=kind, faults=faults, pause_s=pause_s)


@pytest.fixture(scope="module")
def power_cuts(real_nodes, tmp_path_factory, certificates):
    """The result of a power cut in each of the `SETUPS`, by name."""
    plans = [
        build_plan(name, settings, kind, POWER_CUT) for name, (kind, settings) in SETUPS.items()
    ]
    results = run_in_parallel(plans, tmp_path_factory.mktemp("proxy"), certificates=certificates)
    return {result.plan.name: result for result in results}


@pytest.mark.parametrize("setup", SETUPS)
def test_failover_after_power_cut_is_within_the_estimate(power_cuts, setup):
    outcome = power_cuts[setup].expect_safe()
    _, settings = SETUPS[setup]
    estimate_s = estimate_failover_s(
        settings.token_ms, settings.timeout_ms or DEFAULT_TIMEOUT_MS, through_proxy=True
    )
    assert outcome.handover_s < estimate_s + BUSY_MARGIN_S, outcome.evidence


def test_proxy_is_reported_to_the_administrator(real_nodes, tmp_path):
    with joining_lab(tmp_path) as lab:
        lab.arbitrator.stop_server()
        lab.arbitrator.options += ("--listen-outside", str(BACKEND_PORT))
        lab.arbitrator.start_server()
        start_proxy(lab.arbitrator, BACKEND_PORT)

        status, output = lab.join(lab.token())

        assert status == 0, f"{output}\n{lab.evidence()}"
        note = re.search(
            r"note: the nodes connect through a proxy. After a power cut, "
            r"failover takes up to ([\d.]+) s,",
            output,
        )
        assert note is not None, output
        # The estimate uses the short token timeout that the cluster reported, not the default.
        default_estimate_s = estimate_failover_s(
            DEFAULT_TOKEN_MS, RECOMMENDED_TIMEOUT_MS, through_proxy=True
        )
        assert float(note[1]) < default_estimate_s - 1
        assert "`network_mode: host`" in output
        assert "the nodes connect through a proxy" in lab.arbitrator.thirdvote("clusters", "office")
        findings = json.loads(lab.arbitrator.thirdvote("doctor", "--json"))
        assert "nodes-behind-proxy" in json.dumps(findings)
        assert get_direct_flag(lab) is False


def get_direct_flag(lab):
    (cluster,) = json.loads(lab.arbitrator.thirdvote("clusters", "--json", "office"))
    return cluster["direct"]


def test_nodes_behind_nat_report_a_direct_connection(real_nodes, tmp_path):
    """To the arbitrator alone, NAT looks the same as a proxy."""
    with joining_lab(tmp_path) as lab:
        lab.arbitrator.run("nft", NAT_RULESET)

        status, output = lab.join(lab.token())

        assert status == 0, f"{output}\n{lab.evidence()}"
        assert "proxy" not in output
        assert ROUTER_ADDRESS in lab.arbitrator.thirdvote("clusters", "office")
        assert get_direct_flag(lab) is True
        assert "nodes-behind-proxy" not in lab.arbitrator.thirdvote("doctor", "--json")


def hang_daemon_before_new_ring(scene):
    """Split the cluster, and hang the daemon of node 1 just before the new ring forms.

    Corosync still considers the daemon alive, waits for it in the new ring, and keeps reporting
    quorum in the meantime.
    """
    started_at = time.monotonic()
    scene.split((1,), (2,))
    scene.pause(0.85 * scene.detection_s, 0.9 * scene.detection_s)
    hang_daemon(1)(scene)
    return started_at


def test_hung_daemon_behind_nat_causes_no_overlap(real_nodes, certificates, tmp_path):
    hang = Fault(
        "split, and the daemon hangs just before the ring forms",
        hang_daemon_before_new_ring,
        NODE_2_WINS,
    )
    # The power cut follows the split so closely that node 1 could otherwise count as stale.
    kind = partial(NatArbitrator, options=("--config", WITHOUT_HA_GUESTS))
    plan = build_plan("NAT", SHORT_TIMEOUT, kind, faults=(hang, *POWER_CUT))

    hung, powered_off = run_in_parallel([plan], tmp_path, certificates=certificates)

    hung.expect_safe()
    # The power cut was recognized, so the vote moved sooner than with a hung daemon.
    assert powered_off.expect_safe().handover_s < hung.expect().handover_s
