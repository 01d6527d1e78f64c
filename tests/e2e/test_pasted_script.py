"""Tests for the pasted script on real nodes that do not have thirdvote installed.

The script must add and remove the third vote, even after it was killed at any step.
"""

import json
import re
import shlex
import signal
from itertools import zip_longest

import pytest

from tests.e2e.lab.joining import CLUSTER_NAME, joining_lab
from tests.e2e.lab.joining_checks import assert_removal_recorded, assert_votes
from tests.e2e.lab.pasting import is_clean, paste
from tests.e2e.lab.terminal import Terminal
from tests.support.interpreters import find_interpreters
from tests.support.kill_points import KILL_TEST_TIMEOUT_S, choose_kill_points

pytestmark = [pytest.mark.slow, pytest.mark.timeout(KILL_TEST_TIMEOUT_S)]

# The number of steps of `join`, and of `remove`, at which the script is killed.
KILL_POINTS = 1

# The oldest Python on this machine is the one most likely to reject the script.
VERSIONS = [
    pytest.param(version, marks=pytest.mark.versions if index else ())
    for index, version in enumerate(find_interpreters())
]

KILLED = -signal.SIGKILL

# Sends `POST /nodes` to a path that does not exist, and shortens the retries.
NODES_REQUEST_FAILS = """
    name = "thirdvote.node_setup.enrol.token_enrolment"
    MODULES[name] = MODULES[name].replace('"/nodes"', '"/missing"')
    name = "thirdvote.node_setup.tasks.join_common"
    MODULES[name] = MODULES[name].replace("wait(is_settled, timeout_s)", "wait(is_settled, 1)")
"""


@pytest.fixture(scope="module")
def lab(real_nodes, tmp_path_factory):
    with joining_lab(tmp_path_factory.mktemp("pasted")) as lab:
        yield lab


def assert_succeeded(lab, result, device_votes):
    assert result.status == 0, f"{result.output}\n{lab.evidence()}"
    assert_votes(lab, device_votes)
    assert is_clean(lab)


def without_version(text):
    return re.sub(r"config_version: \d+", "", text)


@pytest.mark.parametrize("answers", ["\nn\n", "\x03"], ids=["no", "Ctrl-C"])
def test_nothing_changes_without_explicit_yes(lab, answers):
    """An empty line is not an answer, because it may be part of the pasted text."""
    node = lab.nodes[0]
    command = f"{lab.create_token()['join_command']} --ssh {shlex.quote(lab.ssh)}"

    with Terminal(node, PATH=node.environment()["PATH"]) as terminal:
        _, output = terminal.run(command, ("Type y or n: ", answers))

    assert "nothing was changed. To do it later, run the command again" in output
    assert_votes(lab, device=0)
    assert is_clean(lab)


@pytest.mark.parametrize("version", VERSIONS)
def test_join_tune_and_remove_work_on_each_python(lab, version):
    python = find_interpreters()[version]
    confs_before = [without_version(node.conf) for node in lab.nodes]

    result = paste(lab, lab.token(), "--yes", "--timeout", "default", python=python)
    assert_succeeded(lab, result, device_votes=1)
    assert result.output.endswith(
        "done: the cluster 'office' has its third vote, and survives the loss of either node, "
        "unless the arbitrator runs on one of them\n"
    )
    (cluster,) = json.loads(lab.arbitrator.thirdvote("clusters", "--json"))
    assert cluster["names"] == [
        {"node": number, "name": f"n{number}", "source": "cluster"} for number in (1, 2)
    ]
    assert not any("timeout: 1250" in node.conf for node in lab.nodes)

    result = paste(lab, lab.token(), "tune", "--yes", "--timeout", "1250", python=python)
    assert_succeeded(lab, result, device_votes=1)
    assert all("timeout: 1250" in node.conf for node in lab.nodes)

    result = paste(lab, lab.token(), "remove", "--yes", python=python)
    assert_succeeded(lab, result, device_votes=0)
    assert_removal_recorded(lab)
    assert [without_version(node.conf) for node in lab.nodes] == confs_before


def list_valid_certificates(lab):
    certificates = json.loads(lab.arbitrator.thirdvote("ca", "list", "--json"))
    return {
        entry["serial_number"]: entry["in_use"]
        for entry in certificates
        if entry["state"] == "valid"
    }


@pytest.mark.parametrize("remedy", ["revoke", "reconnect"])
def test_unchecked_certificate_leaves_the_old_one_valid(lab, remedy):
    def reconnect(url=None, **options):
        url = url or lab.token(CLUSTER_NAME, "--replace")
        return paste(lab, url, "--replace", "--yes", **options)

    assert_succeeded(lab, reconnect(), device_votes=1)
    (old,) = list_valid_certificates(lab)

    url = lab.token(CLUSTER_NAME, "--replace")
    oldest_python = next(iter(find_interpreters().values()))
    result = reconnect(url, fault=NODES_REQUEST_FAILS, python=oldest_python)

    assert result.status == 1, result.output
    assert "the older ones are still valid" in " ".join(result.output.split())
    assert "the token was used" in reconnect(url).output
    assert_votes(lab, 1)
    assert is_clean(lab)
    in_use = list_valid_certificates(lab)
    assert (in_use.pop(old), list(in_use.values())) == (False, [True])

    if remedy == "revoke":
        lab.arbitrator.thirdvote("ca", "revoke", old)
    else:
        assert_succeeded(lab, reconnect(), device_votes=1)
    assert_votes(lab, 1)
    assert list(list_valid_certificates(lab).values()) == [True]
    assert_succeeded(lab, paste(lab, lab.token(), "remove", "--yes"), device_votes=0)


def test_killed_run_can_be_repeated_on_other_node(lab):
    """The script is killed during or after the first command of a step."""

    def kill_and_repeat(url, task, step):
        """Kill the task on node 1, unless `step` is None, and then run it on node 2."""
        if step is not None:
            # Vary how far the step's command gets.
            delay_s = step % 3 * 0.2
            killed = paste(lab, url, task, "--yes", kill_at=step, kill_after=delay_s)
            assert killed.status == KILLED, f"{task}, step {step}: {killed.output}"
        return paste(lab, url, task, "--yes", node=2)

    url = lab.token()
    join_step_count = len(paste(lab, url, "join", "--yes").steps)
    remove_step_count = len(paste(lab, url, "remove", "--yes").steps)
    assert join_step_count > 10
    assert remove_step_count > 10
    join_steps = choose_kill_points(join_step_count, KILL_POINTS)
    remove_steps = choose_kill_points(remove_step_count, KILL_POINTS)

    for join_step, remove_step in zip_longest(join_steps, remove_steps):
        url = lab.token()
        result = kill_and_repeat(url, "join", join_step)
        assert_succeeded(lab, result, device_votes=1)
        result = kill_and_repeat(url, "remove", remove_step)
        assert_succeeded(lab, result, device_votes=0)


def remove_device(lab, url):
    result = paste(lab, url, "remove", "--yes")
    assert_succeeded(lab, result, device_votes=0)


def test_killed_run_can_be_repeated_after_power_cut(lab):
    """Only one node has the new corosync.conf, so Corosync rejects the other node."""
    # A complete run shows which step writes the file on the second node.
    url = lab.token()
    result = paste(lab, url, "--yes")
    assert_succeeded(lab, result, device_votes=1)
    steps = [description for _, description in result.steps]
    write_step = next(
        index
        for index, step in enumerate(steps)
        if step.startswith("n2: write") and "corosync.conf" in step
    )
    remove_device(lab, url)

    url = lab.token()
    paste(lab, url, "--yes", kill_at=write_step)
    for node in lab.nodes:
        node.power_off()
    for node in lab.nodes:
        node.power_on()
        node.start_corosync()
    corosync = lab.nodes[1].corosync
    lab.wait(lambda: not corosync.running, "Corosync exits on node 2")

    result = paste(lab, url, "--yes")
    assert "n2: start corosync\n" in result.output
    assert_succeeded(lab, result, device_votes=1)
    remove_device(lab, url)
