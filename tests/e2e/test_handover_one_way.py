"""Tests for a node that can receive but not send, and whose daemon is dead as well.

Such a node forms its ring up to a token timeout after the other one, but only if Corosync's link
takes longer to time out than its token. The lab's links do so with the quick token timeout.

The `results` fixture of conftest.py injects the faults into clusters with the settings below.
`expect_safe` checks that the expected nodes became quorate, and that no partitions overlapped.
"""

import pytest

from tests.e2e.lab.faults import NODE_1_WINS, fault_name, hang_daemon, kill_daemon, one_way_loss
from tests.e2e.lab.scene import Fault
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

SETTINGS = Settings(token_ms=QUICK_TOKEN_MS, sync_timeout_ms=12_000)
NODES = 2
CLUSTERS_AT_ONCE = 2


def during_one_way_loss(action):
    """Return an injector that drops node 2's packets, and runs `action` before new rings form."""

    def inject(scene):
        fault_at = one_way_loss(2, 1)(scene)
        scene.pause(0.25 * scene.detection_s, 0.75 * scene.detection_s)
        action(scene)
        return fault_at

    return inject


FAULTS = (
    Fault("the daemon is killed", during_one_way_loss(kill_daemon(2)), NODE_1_WINS),
    Fault("the daemon hangs", during_one_way_loss(hang_daemon(2)), NODE_1_WINS),
)


@pytest.mark.parametrize("fault", FAULTS, ids=fault_name)
def test_dead_daemon_causes_no_overlap(results, fault):
    results[fault.name].expect_safe()
