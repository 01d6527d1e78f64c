"""Tests for changing `handover` while an earlier vote still counts."""

import signal
import time
from functools import partial

import pytest

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.scene import ARBITRATOR
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.e2e.lab.watch import OVERLAP_RESOLUTION_S

pytestmark = pytest.mark.slow

SYNC_TIMEOUT_S = 10
SETTINGS = Settings(
    token_ms=QUICK_TOKEN_MS, timeout_ms=2_500, sync_timeout_ms=1_000 * SYNC_TIMEOUT_S
)
RING_TIMEOUT_S = 5
# The arbitrator adds 8 s for a ring change that it has not seen, and 3 s for the killed daemon.
FAILOVER_TIMEOUT_S = SYNC_TIMEOUT_S + 13


def test_change_from_stock_to_safe_waits_for_killed_daemon(real_nodes, tmp_path, certificates):
    """Corosync on node 1 keeps counting the vote for `sync_timeout`.

    No node is connected to the arbitrator when the setting changes.
    """
    config_path = tmp_path / "thirdvote.toml"

    def write_config(handover):
        timeouts = f'[clusters.{SETTINGS.cluster_name}]\nsync-timeout = "{SYNC_TIMEOUT_S}s"\n'
        config_path.write_text(f'handover = "{handover}"\n{timeouts}', encoding="utf-8")

    write_config("stock")
    create_arbitrator = partial(ThirdvoteArbitrator, options=("--config", str(config_path)))
    with running_cluster(SETTINGS, 2, create_arbitrator, tmp_path, certificates) as cluster:
        first, second = cluster.nodes
        start = time.monotonic()
        first.qdevice.kill()
        cluster.switch.partition([first.name], [second.name, ARBITRATOR])
        second.stop_qdevice()

        write_config("safe")
        cluster.arbitrator.server.signal(signal.SIGHUP)
        cluster.watch.wait(
            lambda states: states[2].ring == {2}, RING_TIMEOUT_S, "node 2 has a ring of its own"
        )
        second.start_qdevice()
        cluster.watch.wait(
            lambda states: states[2].is_quorate_alone, FAILOVER_TIMEOUT_S, "node 2 is quorate alone"
        )

        assert cluster.watch.lost_quorum(1, start)
        assert cluster.watch.overlap(start) < OVERLAP_RESOLUTION_S
