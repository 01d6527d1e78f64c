"""Tests for `thirdvote ok-to-stop` with real Corosync nodes. `tests/unit/cli` has its details."""

import pytest

from tests.e2e.lab.reboots import rebootable_cluster, run_rebooting_script, shut_down
from tests.support.doc_commands import read_marked_blocks
from tests.support.waiting import poll_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture
def cluster(real_nodes, certificates, tmp_path):
    with rebootable_cluster(tmp_path, certificates) as cluster:
        yield cluster


def start(cluster, name, *arguments):
    return cluster.arbitrator.start(name, "thirdvote", "ok-to-stop", *arguments)


def ask(cluster, *arguments):
    """Return the exit status and the output."""
    command = start(cluster, "ask", *arguments)
    status = command.wait()
    output = command.log.read_text()
    command.log.unlink()
    return status, output


def test_node_that_is_off_is_named_and_one_waiter_wins(cluster):
    shut_down(cluster, cluster.node(2))
    refusal = (
        "no: it is needed for quorum without pve2\n"
        "hint: 'Why the answer is no' in the manual says what to do\n"
    )
    for machine in ("pve1", "arbitrator"):
        assert ask(cluster, machine) == (1, refusal)
    print(ask(cluster)[1])

    waiters = [start(cluster, "pve1", "pve1", "--wait", "2m")]
    cluster.restore()
    assert ask(cluster, "arbitrator")[0] == 0
    # Both now wait for the same moment, 15 s after the nodes have met.
    waiters.append(start(cluster, "pve2", "pve2", "--wait", "2m"))

    poll_until(lambda: not all(waiter.running for waiter in waiters), "a waiter exits", 40)
    winner, loser = sorted(waiters, key=lambda waiter: waiter.running)
    assert winner.wait() == 0
    poll_until(lambda: "is about to stop" in loser.log.read_text(), "the other waits for the turn")

    cluster.arbitrator.stop_server()
    cluster.arbitrator.start_server()
    assert loser.wait() == 1
    print(winner.log.read_text(), loser.log.read_text(), sep="\n")


def test_rolling_upgrade_of_the_manual(cluster):
    script = read_marked_blocks()["rolling-upgrade"]
    logs = cluster.arbitrator.logs
    (logs / "failing-reports").write_text("first run\nits second attempt\nsecond run\n")
    assert cluster.arbitrator.start("unreported", "sh", "-c", script).wait(60) == 1
    assert not (logs / "reboots").exists()

    output, _ = run_rebooting_script(cluster, script, reboot_count=2, delay_s=3)
    assert output.endswith("Both nodes are back.\n")
    assert (logs / "reports").read_text().split() == [*["root@pve1"] * 4, "root@pve2"]
