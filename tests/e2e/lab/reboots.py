"""A real cluster without HA whose nodes a shell script on the arbitrator's machine reboots."""

import time
from contextlib import contextmanager
from functools import partial

from tests.e2e.lab.arbitrator import WITHOUT_HA_GUESTS, ThirdvoteArbitrator
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.settings import Settings
from tests.support.waiting import poll_until

# What the pasted command sets and reports.
SETTINGS = Settings(timeout_ms=1_250)
TIMES = {"token": 3_000, "timeout": 1_250, "sync_timeout": 30_000, "has_ha": False}

# The stand-in for ssh records a reboot. It fails a report for each line in `failing-reports`.
SSH_SCRIPT = """\
case $2 in
    reboot) echo "$1" >> /var/log/reboots; exit 255 ;;
    *thirdvote-report*)
        echo "$1" >> /var/log/reports
        [ ! -s /var/log/failing-reports ] || ! sed -i 1d /var/log/failing-reports ;;
esac"""

# `sleep` is short, so that a script can be run as is.
PROGRAMS = {
    "thirdvote": 'exec {python} -m thirdvote "$@"',
    "ssh": SSH_SCRIPT,
    "sleep": "exec /bin/sleep 1",
}


@contextmanager
def rebootable_cluster(folder, certificates):
    """Yield a cluster of pve1 and pve2."""
    kind = partial(ThirdvoteArbitrator, options=("--config", WITHOUT_HA_GUESTS))
    with running_cluster(SETTINGS, 2, kind, folder, certificates) as cluster:
        arbitrator = cluster.arbitrator
        with arbitrator.control_client() as client:
            client.request({"command": "tell-times", "cluster": "lab", "times": TIMES})
        arbitrator.thirdvote("name", "1=pve1", "2=pve2")
        programs = arbitrator.folder / "bin"
        programs.mkdir()
        arbitrator.extra_path.append(str(programs))
        for name, code in PROGRAMS.items():
            (programs / name).write_text(
                f"#!/bin/sh\n{code.format(python=arbitrator.program[0])}\n"
            )
            (programs / name).chmod(0o755)
        yield cluster


def shut_down(cluster, node):
    """Stop a node cleanly, and wait until the other one runs alone."""
    node.stop_qdevice()
    node.corosync.stop()
    cluster.cut_power(node)
    other = 3 - node.number
    cluster.watch.wait(lambda states: states[other].is_quorate_alone, 30, "one node runs alone")


def run_rebooting_script(cluster, text, reboot_count, delay_s):
    """Run a script, and reboot each node `delay_s` after the script has asked for that.

    Asserts that the other node keeps quorum. Returns the script's output, and the seconds from each
    return of all votes to the next request.
    """
    requests = cluster.arbitrator.logs / "reboots"
    requests.write_text("")
    script = cluster.arbitrator.start("script", "sh", "-c", text)
    waits_s = []
    complete_at = None
    for count in range(1, reboot_count + 1):
        poll_until(
            lambda count=count: len(requests.read_text().split()) >= count or not script.running,
            "the script reboots a node",
            60,
        )
        assert len(requests.read_text().split()) == count, script.log.read_text()
        asked_at = time.monotonic()
        if complete_at is not None:
            waits_s.append(asked_at - complete_at)
        node = cluster.node(int(requests.read_text().split()[-1][-1]))
        cluster.watch.assert_stays(cluster.all_votes, delay_s, "the node stops its guests")
        shut_down(cluster, node)
        assert len(requests.read_text().split()) == count, "two nodes got a yes"
        assert "are back" not in script.log.read_text()
        cluster.start_nodes()
        complete_at = cluster.wait_all_votes()
        assert cluster.watch.lost_quorum(3 - node.number, asked_at) == []
    assert script.wait(60) == 0, script.log.read_text()
    return script.log.read_text(), waits_s
