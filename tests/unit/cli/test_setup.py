"""Tests for `thirdvote join`, `setup`, `tune` and `remove`.

The changes that these commands make on the nodes are tested in tests/unit/node_setup.
"""

import os
import pty
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from tests.support.command_line import run_thirdvote
from tests.support.fakes.control_socket import fake_control_socket
from tests.support.fakes.node_hosts import create_fake_cluster
from tests.support.fakes.node_scripts import NODE_FILES
from tests.support.fakes.survivor import fake_survivor
from tests.support.samples.certificate_requests import make_csr
from tests.support.samples.corosync_confs import PROXMOX, with_nodes
from tests.support.servers.enrolment_https import run_https_service
from tests.support.setup_jobs import create_joined_cluster
from thirdvote.certificates import inventory, paths, server_certificates, x509_utils
from thirdvote.cli.setup import LocalEnrolment, run_task
from thirdvote.core.portable.join_url import JoinUrl, Token
from thirdvote.errors import UsageError, UserError
from thirdvote.node_setup import runner
from thirdvote.node_setup.execution import steps
from thirdvote.node_setup.execution.console import Console
from thirdvote.node_setup.execution.steps import Interrupted, InterruptFlag, SetupStep
from thirdvote.node_setup.nodes import node_files
from thirdvote.node_setup.runner import AccessOptions, ClusterTask, join_task
from thirdvote.node_setup.tasks.join_common import JoinOptions

pytestmark = pytest.mark.slow

NODES = ("10.0.0.1", "10.0.0.2")

# Two nodes, connected from 192.0.2.1 and 192.0.2.2.
CONNECTED_STORY = (
    "cluster ffsplit of nodes 1 2, tie-breaker lowest",
    "nodes 1 2 start together in ring 1.a",
)

URL = JoinUrl("10.0.0.9", 5443, Token(bytes(8), bytes(16), bytes(32))).text


@pytest.fixture
def fake_cluster(tmp_path):
    """Return fake nodes whose certificate tool produces a real signing request."""
    (tmp_path / "nodes").mkdir()
    fake_cluster = create_fake_cluster(tmp_path / "nodes", PROXMOX)
    tool = fake_cluster.folder / "programs" / "corosync-qdevice-net-certutil"
    (fake_cluster.folder / "request").write_bytes(make_csr("office"))
    tool.write_text(tool.read_text().replace('echo "request for $3" >', 'cat "$ALL/request" >'))
    return fake_cluster


@pytest.fixture
def data(tmp_path):
    server_certificates.ensure(tmp_path / "data")
    return tmp_path / "data"


def setup_command(cluster, data):
    """Return the arguments of a `setup` that runs on the arbitrator's host."""
    return ("setup", *NODES, "--ssh", cluster.ssh, "--arbitrator", "10.0.0.9", "--data", data)


def test_steps_are_undone_after_terminal_is_closed(monkeypatch):
    master, slave = os.openpty()
    monkeypatch.setattr(sys, "stdout", os.fdopen(slave, "w"))
    os.close(master)
    log = []

    def make_reversible_step(name):
        apply = partial(log.append, name)
        undo = partial(log.append, f"not {name}")
        return SetupStep(name, apply, undo, f"restore {name}")

    def fail():
        raise UserError("it broke")

    plan = [make_reversible_step("a"), make_reversible_step("b"), SetupStep("c", fail)]

    with pytest.raises(UserError, match="it broke"):
        steps.perform(plan, Console(assume_yes=True).print_line, InterruptFlag())

    assert log == ["a", "b", "not b", "not a"]


def test_setup_with_token(fake_cluster, data, capsys):
    with run_https_service(data) as service:
        run_thirdvote(
            "setup",
            ",".join(NODES),
            "--ssh",
            fake_cluster.ssh,
            "--token",
            service.token().text,
            "--timeout",
            3_000,
            "--yes",
        )
    out = capsys.readouterr().out

    assert "+    timeout: 3000" in out
    assert out.endswith(
        "done: the cluster 'office' has its third vote, "
        "and survives the loss of either node, unless the arbitrator runs on one of them\n"
    )
    assert "host: 127.0.0.1" in fake_cluster.loaded_conf
    assert [host.is_qdevice_running for host in fake_cluster.hosts] == [True, True]


def test_setup_on_arbitrator_host(fake_cluster, data, capsys):
    command = setup_command(fake_cluster, data)
    before = [host.files for host in fake_cluster.hosts]
    run_thirdvote(*command, "--dry-run")
    out = capsys.readouterr().out
    assert "would do: arbitrator: sign the certificate" in out
    assert "done" not in out
    assert [host.files for host in fake_cluster.hosts] == before

    run_thirdvote(*command)
    assert "host: 10.0.0.9" in fake_cluster.loaded_conf

    (entry,) = inventory.load(data / paths.PKI_DIRECTORY)
    assert entry.cluster == "office"
    assert entry.way == "cli"


def test_setup_warns_about_unloaded_conf_changes(fake_cluster, data, capsys):
    command = (*setup_command(fake_cluster, data), "--dry-run")
    run_thirdvote(*command)
    assert "warning" not in capsys.readouterr().out

    for host in fake_cluster.hosts:
        host.path("/etc/corosync/corosync.conf").write_text(
            PROXMOX.replace("config_version: 7", "config_version: 8\n  token: 9000")
        )
    run_thirdvote(*command)
    assert "It uses version 7, and the file has version 8" in capsys.readouterr().out

    (fake_cluster.folder / "in-force").write_text(PROXMOX.replace("config_version: 7", ""))
    run_thirdvote(*command)
    assert "It uses a file without a version, and the file has version 8" in capsys.readouterr().out


def test_failed_setup_is_undone(fake_cluster, data, capsys):
    (fake_cluster.folder / "request").write_text("no request")
    before = [host.files for host in fake_cluster.hosts]
    with pytest.raises(UserError, match="certificate request"):
        run_thirdvote(*setup_command(fake_cluster, data))

    assert "undoing all changes" in capsys.readouterr().out
    assert [host.files for host in fake_cluster.hosts] == before


def test_setup_rejects_name_of_connected_cluster(fake_cluster, data, tmp_path, monkeypatch):
    """The control socket may be outside the data directory. A matching address proves nothing."""
    command = setup_command(fake_cluster, data)
    before = [host.files for host in fake_cluster.hosts]
    monkeypatch.setenv("THIRDVOTE_CONTROL", str(tmp_path / "arbitrator.sock"))
    with fake_control_socket(tmp_path / "arbitrator.sock", CONNECTED_STORY, name="office"):
        with pytest.raises(
            UserError, match="'office' is taken: node 1 is connected from"
        ) as caught:
            run_thirdvote(*command)
        assert "add --replace to this command" in caught.value.hint
        assert [host.files for host in fake_cluster.hosts] == before
        run_thirdvote(*command, "--replace")

    assert "host: 10.0.0.9" in fake_cluster.loaded_conf


@pytest.mark.parametrize(
    "arguments",
    [
        ("setup", "n1"),
        ("setup", "n1", "--arbitrator", "a", "--token", "x"),
        ("setup", "n1", "--arbitrator", "a", "--host", "b"),
        ("setup", "n1", "--arbitrator", "a", "--ssh", "'"),
        ("setup", "n1", "--arbitrator", "a", "--timeout", "soon"),
        ("setup", "n1", "--arbitrator", "192.0.2.9:5403"),
        ("join", URL, "--host", "root@192.0.2.9"),
        ("remove", "n1", "--by-hand"),
        ("tune", "n1", "--by-hand"),
        ("join", URL, "--by-hand"),
    ],
)
def test_conflicting_or_invalid_options_are_rejected(arguments):
    with pytest.raises(UsageError) as caught:
        run_thirdvote(*arguments)
    assert caught.value.hint


def test_local_enrolment_signs_and_revokes(data):
    enrolment = LocalEnrolment(data, control=data / "control.sock", port=5404, replace=False)
    ca_certificate = server_certificates.load_authority(data).certificate

    assert enrolment.fetch_authority().encode() == x509_utils.certificate_pem(ca_certificate)
    assert enrolment.vote_port("office") == 5404

    with pytest.raises(UserError):
        enrolment.vote_port("Qnetd Server")
    assert enrolment.revoke_certificate("office") == "no certificate was signed"

    certificate = enrolment.request_certificate("office", make_csr("office"))
    assert certificate.startswith("-----BEGIN CERTIFICATE-----")

    with pytest.raises(UserError, match="'office' is taken: it has a valid certificate"):
        enrolment.vote_port("office")
    assert enrolment.fetch_authority().startswith("-----BEGIN CERTIFICATE-----")
    assert enrolment.revoke_certificate("office").endswith(" is revoked")


def test_local_enrolment_keeps_a_needed_certificate(data, monkeypatch):
    enrolment = LocalEnrolment(data, control=data / "control.sock", port=5403, replace=False)
    enrolment.request_certificate("office", make_csr("office"))
    fake_survivor(monkeypatch, enrolment.signed_serial)

    assert "stays valid" in enrolment.revoke_certificate("office")

    monkeypatch.undo()
    with pytest.raises(UserError, match="it has a valid certificate"):
        enrolment.vote_port("office")


def test_join_rejects_truncated_url():
    with pytest.raises(UserError, match="token"):
        run_thirdvote("join", URL[:-3])


def test_join_needs_root_on_a_node(monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1_000)
    monkeypatch.setattr(runner, "path_exists", lambda host, path: True)
    with pytest.raises(UserError, match="only root"):
        run_thirdvote("join", URL)


@pytest.mark.parametrize("user", [0, 5_403], ids=["root", "container user"])
def test_join_needs_a_node(monkeypatch, user):
    """The arbitrator's container is not a node, and its user cannot become root."""
    monkeypatch.setattr(os, "geteuid", lambda: user)
    monkeypatch.setenv("PATH", "/nothing")
    monkeypatch.setattr("thirdvote.node_setup.execution.host.SBIN_PATH", "/nothing")
    with pytest.raises(UserError, match="this host does not seem to be a cluster node"):
        run_thirdvote("join", URL)


def test_first_node_is_checked_on_its_own(tmp_path):
    cluster = create_fake_cluster(tmp_path, PROXMOX)
    check = join_task(None, JoinOptions("10.0.0.9")).check
    runner._inspect_and_check(cluster.hosts[0], check)
    cluster.members([1])
    with pytest.raises(UserError, match="pve2 is missing"):
        runner._inspect_and_check(cluster.hosts[0], check)

    cluster.hosts[0].path("/etc/corosync/corosync.conf").write_text(with_nodes(PROXMOX, 3))
    with pytest.raises(UserError, match="is odd"):
        runner._inspect_and_check(cluster.hosts[0], check)


def test_remove_restores_previous_conf(tmp_path, capsys):
    cluster = create_joined_cluster(tmp_path)
    before = cluster.loaded_conf
    run_thirdvote("remove", *NODES, "--ssh", cluster.ssh, "--dry-run")
    assert "would do: 10.0.0.2: stop corosync-qdevice" in capsys.readouterr().out
    assert cluster.loaded_conf == before

    run_thirdvote("remove", *NODES, "--ssh", cluster.ssh)
    out = capsys.readouterr().out
    assert out.endswith("done: the cluster 'office' no longer has the arbitrator's vote\n")
    assert cluster.loaded_conf == PROXMOX.replace("config_version: 7", "config_version: 9")


def test_tune_by_hand_prints_commands(capsys):
    run_thirdvote("tune", "--by-hand", "--timeout", "2s")
    out = capsys.readouterr().out

    assert "ms=2000;" in out
    assert node_files.shutdown_order_command() in out
    assert "install -D -m 755 ./thirdvote-take-over /usr/local/sbin/thirdvote-take-over" in out
    assert " && ".join(node_files.vpn_install_commands(".")) in out
    assert f"are also in {NODE_FILES}." in out
    assert "reports the cluster's token timeout to the arbitrator" in out
    assert "thirdvote tune --by-hand --timeout 5000" in out
    assert out.index("with Pacemaker's SBD, use only that command") < out.index("ms=2000")


@pytest.mark.slow
def test_tune_by_hand_shows_how_to_create_the_command(capsys, tmp_path):
    run_thirdvote("tune", "--by-hand")
    lines = capsys.readouterr().out.splitlines()
    (build,) = (line for line in lines if line.endswith("> thirdvote-cluster"))

    subprocess.run(["sh", "-c", build], cwd=tmp_path, check=True)

    assert (tmp_path / "thirdvote-cluster").read_bytes() == node_files.CLUSTER_COMMAND.content


def test_signal_interrupts_a_command(monkeypatch):
    def interrupted_inspect(host):
        os.kill(os.getpid(), signal.SIGINT)
        raise Interrupted("interrupted")

    monkeypatch.setattr(runner.running_cluster, "inspect_node", interrupted_inspect)
    with pytest.raises(KeyboardInterrupt):
        run_task(
            AccessOptions(nodes=["n1"], ssh=("ssh",), dry_run=True),
            ClusterTask(lambda report: None, lambda work: pytest.fail("nothing may be done")),
        )


def test_enter_confirms_prompt(monkeypatch, capsys):
    master, slave = pty.openpty()
    with os.fdopen(slave) as terminal:
        monkeypatch.setattr(sys, "stdin", terminal)
        os.write(master, b"\n")
        Console(assume_yes=True).confirm("done? ", InterruptFlag())
        assert capsys.readouterr().err == "done? "
        with pytest.raises(Interrupted):
            Console(assume_yes=True).confirm("done? ", InterruptFlag(is_set=True))

    os.close(master)


def test_prompt_needs_a_terminal(monkeypatch):
    with Path(os.devnull).open() as empty_input:
        monkeypatch.setattr(sys, "stdin", empty_input)
        with pytest.raises(UserError, match="there is no terminal"):
            Console(assume_yes=True).confirm("done? ", InterruptFlag())
