"""Tests for joins that must fail with a clear message and leave the nodes unchanged.

The cluster is called "office". Its node n2 is at 10.91.0.2, where no arbitrator listens.
"""

import json
import re
import signal
import subprocess
import sys
import time
from contextlib import contextmanager

import pytest

from tests.e2e.lab.joining import COMMAND_TIMEOUT_S, joining_lab
from tests.e2e.lab.terminal import Terminal
from thirdvote.cli.output import EXIT_INTERRUPTED
from thirdvote.core.portable import join_url
from thirdvote.core.portable.join_url import JoinUrl, Token
from thirdvote.core.portable.quoting import format_command

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def shared_lab(real_nodes, tmp_path_factory):
    with joining_lab(tmp_path_factory.mktemp("join")) as lab:
        yield lab


@pytest.fixture
def lab(shared_lab):
    """The shared lab. After each test, checks that the nodes are unchanged."""
    before = [node_state(node) for node in shared_lab.nodes]
    yield shared_lab
    assert [node_state(node) for node in shared_lab.nodes] == before
    for node in shared_lab.nodes:
        quorum = node.quorum
        assert quorum.quorate
        assert quorum.total_votes == 2
        assert quorum.expected_votes == 2
        assert quorum.device_votes is None


@pytest.fixture(scope="module")
def url(shared_lab):
    """A join URL whose token no test uses up."""
    return shared_lab.token()


def node_state(node):
    """Return corosync.conf without its version, the files beside it, and the daemon's state."""
    conf = re.sub(r"config_version: \d+", "config_version: N", node.conf)
    files = sorted(str(path.relative_to(node.etc)) for path in node.etc.rglob("*"))
    return conf, files, node.is_daemon_running


def assert_rejected(result, *expected_texts):
    """Check that a command failed with a hint and all these texts, and return its output."""
    status, output = result
    assert status == 1, output
    assert "Traceback" not in output
    assert "hint:" in output
    for text in expected_texts:
        assert text in output, output
    return output


def test_wrong_fingerprint_is_rejected(lab, url):
    valid = join_url.parse(url)
    token = Token(valid.token.number, valid.token.secret, fingerprint=bytes(32))

    result = lab.join(JoinUrl(valid.host, valid.port, token).text)

    assert_rejected(result, "fingerprint", "nothing secret was sent")


def test_token_for_another_cluster_is_rejected(lab):
    result = lab.join(lab.token("other"))
    assert_rejected(result, "is for the cluster 'other'", "says 'office'", "thirdvote enroll token")


def test_unknown_token_is_rejected(lab, url):
    valid = join_url.parse(url)
    token = Token(valid.token.number, secret=bytes(16), fingerprint=valid.token.fingerprint)

    result = lab.join(JoinUrl(valid.host, valid.port, token).text)

    assert_rejected(result, "does not know this token")


def test_truncated_token_is_rejected(lab, url):
    truncated_url = url[:-5]
    assert_rejected(lab.join(truncated_url), "not a token, or only a part of one")


def test_unreachable_enrolment_address_is_reported(lab, url):
    valid = join_url.parse(url)

    result = lab.join(JoinUrl("10.91.0.2", valid.port, valid.token).text)

    assert_rejected(result, "10.91.0.2:5443 cannot be reached", "connection refused")


def test_unreachable_vote_address_is_reported(lab, url):
    result = lab.join(url, "--host", "10.91.0.2")
    assert_rejected(
        result, "n1 cannot connect to the arbitrator at 10.91.0.2, port 5403 (connection refused)"
    )


@contextmanager
def edited_conf(node, old, new):
    """Replace a text in the node's corosync.conf for the duration of the context."""
    path = node.etc / "corosync.conf"
    original_conf = node.conf
    path.write_text(original_conf.replace(old, new))
    try:
        yield
    finally:
        path.write_text(original_conf)


def test_differing_conf_files_are_rejected(lab, url):
    with edited_conf(lab.nodes[1], "token: 1000", "token: 2000"):
        result = lab.join(url)
    assert_rejected(result, "corosync.conf differs between n2 and n1: totem.token")


def test_invalid_conf_is_rejected(lab, url):
    with edited_conf(lab.nodes[0], "quorum {", "quorum"):
        result = lab.join(url)
    assert_rejected(result, "corosync.conf cannot be read, line ", "correct that line")


def test_node_without_ssh_is_reported(lab, url):
    lab.nodes[1].sshd.stop()
    try:
        assert_rejected(
            lab.join(url), "n2 cannot be reached over ssh", f"`{lab.ssh} root@10.91.0.2 true`"
        )
    finally:
        lab.nodes[1].start_sshd()
        lab.wait(
            lambda: lab.nodes[0].run("bash", "-c", "exec 3<>/dev/tcp/10.91.0.2/22") == "",
            "sshd accepts connections",
        )


def test_read_only_file_system_is_reported(lab, url):
    node = lab.nodes[1]
    node.run("mount", "-o", "remount,bind,ro", "/etc/corosync")
    try:
        assert_rejected(lab.join(url), "/etc/corosync/corosync.conf on n2 cannot be written")
    finally:
        node.run("mount", "-o", "remount,bind,rw", "/etc/corosync")


def test_too_short_timeout_is_rejected(lab, url):
    assert_rejected(lab.join(url, "--timeout", "500"), "timeout of 500 ms is not possible")


def test_dry_run_shows_changes_and_keeps_token(lab, url):
    # The second run would fail if the first had used up the token.
    for _ in range(2):
        status, output = lab.join(url, "--dry-run", "--timeout", "3000")
        assert status == 0, output
        assert "+    timeout: 3000" in output
        assert "would do: n2: install certificate and key" in output


def test_failed_daemon_start_is_undone_and_keeps_token(lab, url):
    failure_file = lab.nodes[1].etc / "systemctl.fails"
    failure_file.write_text("restart\n")
    try:
        for _ in range(2):
            output = assert_rejected(
                lab.join(url),
                "n2: systemctl",
                "journalctl -u corosync-qdevice",
                "undoing all changes",
            )
            undone = [line for line in output.splitlines() if line.startswith("undo: ")]
            assert undone[0] == "undo: n2: stop corosync-qdevice"
            assert "undo: n1: restore the old certificates" in undone
            assert undone[-1] == "undo: n1: restore the earlier state of 5 helper files"
            assert "the token can be used again" in output
            assert "could not be undone" not in output
    finally:
        failure_file.unlink()

    certificates = json.loads(lab.arbitrator.thirdvote("ca", "list", "--json"))
    states = [entry["state"] for entry in certificates if entry["way"] == "https"]
    # Each of the two attempts was issued a certificate.
    assert states[-2:] == ["revoked", "revoked"]


@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGHUP])
def test_interrupted_join_is_undone(lab, signal_number):
    """The arbitrator is suspended, so that the join is still waiting for the vote."""
    arbitrator = lab.arbitrator.server
    node = lab.nodes[0]
    assert arbitrator is not None
    url = lab.token()
    arbitrator.signal(signal.SIGSTOP)
    program = node.start(
        "join", sys.executable, "-u", "-m", "thirdvote", "join", url, "--ssh", lab.ssh
    )
    try:
        deadline = time.monotonic() + COMMAND_TIMEOUT_S
        while "all nodes: wait until" not in program.log.read_text():
            assert program.running, program.log.read_text()
            assert time.monotonic() < deadline, program.log.read_text()
            time.sleep(0.05)
    finally:
        # Send the signal even after a failure, so that the nodes are restored for the next test.
        program.signal(signal_number)
        # The rollback revokes the new certificate only if the arbitrator says that nobody needs it.
        arbitrator.signal(signal.SIGCONT)
        status = program.wait(COMMAND_TIMEOUT_S)
        output = program.log.read_text()
        program.log.unlink()

    assert status == EXIT_INTERRUPTED
    assert "interrupted: undoing all changes" in output
    assert "could not be undone" not in output
    assert "undo: n1: restore the old certificates" in output


def test_join_is_undone_when_terminal_closes(lab, url):
    """This happens when the window is closed or the connection to the node breaks."""
    node = lab.nodes[0]
    environment = node.environment()
    variables = {name: value for name, value in environment.items() if name.startswith("PYTHON")}
    command = format_command(node.python, "-m", "thirdvote", "join", url, "--ssh", lab.ssh)

    with Terminal(node, **variables, PATH=environment["PATH"]) as terminal:
        terminal.type(f"{command}\n")
        lab.wait(lambda: "device {" in node.conf, "corosync.conf is written")

    # The `lab` fixture then checks that the nodes are unchanged.
    lab.wait(lambda: node.run("ls", "/run/lock") == "", "the join releases its lock")


def test_join_requires_root(lab, url):
    node = lab.nodes[0]
    as_nobody = ("setpriv", "--reuid", "65534", "--clear-groups")
    command = node.command(*as_nobody, sys.executable, "-m", "thirdvote", "join", url)

    result = subprocess.run(
        command,
        capture_output=True,
        text=True,
        env=dict(node.environment()),
        timeout=60,
        check=False,
    )

    # The message appears only if other users can read the checkout.
    if "Permission denied" not in result.stderr and "No module" not in result.stderr:
        assert "only root can change" in result.stderr, result.stderr
