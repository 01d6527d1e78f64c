"""Tests for `thirdvote join`, on the fake cluster of tests/support/fakes/node_hosts.py.

The cluster "office" has the hosts n1 and n2, which corosync.conf calls pve1 and pve2. Marker files
steer their fake programs: "in-force" is the corosync.conf that Corosync has loaded, "no-vote"
withholds the device's vote, and "connections" lists round-trip times in nanoseconds.
"""

import shutil
from unittest.mock import Mock

import pytest

from tests.support.fakes.enrolment import FakeEnrolment
from tests.support.fakes.node_hosts import SetupJob, create_fake_cluster
from tests.support.samples.corosync_confs import PROXMOX, with_nodes
from tests.support.setup_jobs import ARBITRATOR_HOST, make_join_job, read_node_states, run_join
from thirdvote.errors import UserError
from thirdvote.node_setup.conf import conf_edit
from thirdvote.node_setup.conf.corosync_conf import ConfigDocument
from thirdvote.node_setup.enrol.token_enrolment import EnrolmentRejectedError
from thirdvote.node_setup.execution.steps import Interrupted, InterruptFlag
from thirdvote.node_setup.nodes import certificates
from thirdvote.node_setup.nodes.journal import (
    BACKUP_SUFFIX,
    JOIN,
    JOURNAL_PATH,
    ORIGINAL_SUFFIX,
    JournalEntry,
    write_entry,
)
from thirdvote.node_setup.nodes.lock import LOCK_PATH
from thirdvote.node_setup.nodes.running_cluster import CONF_PATH
from thirdvote.node_setup.tasks import join, join_common
from thirdvote.node_setup.tasks.join_common import JoinOptions

pytestmark = pytest.mark.slow


@pytest.fixture
def fake_cluster(tmp_path):
    return create_fake_cluster(tmp_path, PROXMOX)


def install_conf(fake_cluster, text):
    """Write corosync.conf on all nodes, as if Corosync had also loaded it."""
    (fake_cluster.folder / "in-force").write_text(text)
    for host in fake_cluster.hosts:
        host.path(CONF_PATH).write_text(text)


def test_join_runs_all_steps_in_order(fake_cluster):
    fake_cluster.hosts[0].path(CONF_PATH).chmod(0o640)
    enrolment = FakeEnrolment()
    output = []
    setup_job = make_join_job(fake_cluster, output, enrolment=enrolment)
    setup_job.prepare()
    setup_job.run()

    assert output == [
        "n1: set up the quorum device",
        "n2: set up the quorum device",
        "all nodes: wait until the device's vote counts (corosync-quorumtool -s)",
    ]
    # A dry run lists these.
    assert [step.description for step in setup_job.plan.steps if step.description] == [
        "n1: write 3 helper files",
        "n2: write 3 helper files",
        f"n1: trust the arbitrator's certificate authority ({certificates.DATABASE_PATH})",
        f"n2: trust the arbitrator's certificate authority ({certificates.DATABASE_PATH})",
        "n1: create the cluster's key and a certificate request",
        "arbitrator: sign the certificate",
        "n1: install the certificate",
        "n2: install certificate and key",
        f"n1: write {CONF_PATH} (backup: {CONF_PATH}{BACKUP_SUFFIX})",
        f"n2: write {CONF_PATH} (backup: {CONF_PATH}{BACKUP_SUFFIX})",
        "all nodes: reload corosync.conf",
        "n1: start corosync-qdevice, now and at each boot",
        "n2: start corosync-qdevice, now and at each boot",
        "all nodes: wait until the device's vote counts (corosync-quorumtool -s)",
    ]
    assert enrolment.signed == [("office", b"request for office\n")]
    assert fake_cluster.hosts[0].path(CONF_PATH).stat().st_mode & 0o777 == 0o640
    for host in fake_cluster.hosts:
        assert host.conf == fake_cluster.loaded_conf
        assert f"host: {ARBITRATOR_HOST}" in host.conf
        assert host.is_qdevice_running is True
        assert host.is_enabled is True
        assert host.path(certificates.PKCS12_PATH).read_text() == "certificate\n"
        assert host.path(certificates.CA_PATH).read_text() == "authority\n"
        assert host.path(certificates.KEY_PATH).stat().st_mode & 0o777 == 0o600
        assert host.path(f"{CONF_PATH}{BACKUP_SUFFIX}").read_text() == PROXMOX


def test_prepare_returns_diff_without_changes(fake_cluster):
    before = read_node_states(fake_cluster)

    diff = make_join_job(fake_cluster, timeout_ms=3_000).prepare()

    assert "+    timeout: 3000" in diff
    assert read_node_states(fake_cluster) == before


def test_arbitrator_port_is_written(fake_cluster):
    run_join(fake_cluster, enrolment=FakeEnrolment(port=5404))
    assert "port: 5404" in fake_cluster.loaded_conf


def test_forced_odd_node_count_warns(tmp_path):
    fake_cluster = create_fake_cluster(tmp_path, with_nodes(PROXMOX, 3), count=3)
    with pytest.raises(UserError, match="is odd"):
        make_join_job(fake_cluster).prepare()
    first_line, *_ = run_join(fake_cluster, force=True)
    assert first_line.startswith("warning: the number of nodes, 3, is odd")
    assert "algorithm: lms" in fake_cluster.loaded_conf


def test_arbitrator_advice_is_printed_last(fake_cluster):
    enrolment = FakeEnrolment(advice="the nodes connect through a proxy")

    *_, last_line = run_join(fake_cluster, enrolment=enrolment)

    assert last_line == "note: the nodes connect through a proxy"


def test_without_openssl_only_key_file_is_missing(fake_cluster):
    fake_cluster.hosts[0].failing_commands = {"sh -c command -v openssl"}

    output = run_join(fake_cluster)

    assert any(line.startswith("n1: openssl is not installed") for line in output)
    assert not any(host.path(certificates.KEY_PATH).exists() for host in fake_cluster.hosts)


def test_unused_certificates_are_kept(fake_cluster):
    directory = fake_cluster.hosts[1].path(certificates.DATABASE_PATH)
    directory.mkdir(parents=True)
    (directory / "cert8.db").write_text("old")

    first_line, *_ = run_join(fake_cluster)

    assert first_line == (
        "n2 has certificates that no device uses. "
        f"They are kept as {certificates.DATABASE_PATH}.replaced"
    )
    assert (directory.with_name("nssdb.replaced") / "cert8.db").read_text() == "old"


def join_and_read_timeout(fake_cluster, **options):
    """Return the device's timeout after a join. None means Corosync's default of 10 s."""
    run_join(fake_cluster, **options)
    return ConfigDocument(fake_cluster.loaded_conf).value("quorum.device.timeout")


@pytest.mark.parametrize(
    ("times", "timeout"),
    # Of 20 connections, all take 300 ms, or only 18 succeed.
    [("300000000\n" * 20, "2750"), ("2000000\n" * 18, None)],
    ids=["slow", "loses packets"],
)
def test_timeout_fits_slowest_connection(fake_cluster, times, timeout):
    fake_cluster.hosts[1].root.joinpath("connections").write_text(times)
    assert join_and_read_timeout(fake_cluster) == timeout


@pytest.mark.parametrize(
    ("token_ms", "round_trip_ms", "reason"),
    [(30_000, 17, "a token timeout of 30000 ms"), (3_000, 1_500, "a round trip of 1500 ms")],
)
def test_default_timeout_is_explained_by_its_cause(fake_cluster, token_ms, round_trip_ms, reason):
    for host in fake_cluster.hosts:
        (host.root / "set.runtime.config.totem.token").write_text(f"{token_ms}\n")
        (host.root / "connections").write_text(f"{round_trip_ms * 1_000_000}\n" * 20)
    output = []
    make_join_job(fake_cluster, output).prepare()
    (explanation,) = [line for line in output if "failover is slow" in line]
    assert reason in explanation


def test_explicit_timeout_is_kept(fake_cluster):
    assert join_and_read_timeout(fake_cluster, timeout_ms=10_000) == "10000"
    assert join_and_read_timeout(fake_cluster, timeout_ms=3_000, replace_device=True) == "3000"
    assert join_and_read_timeout(fake_cluster, replace_device=True) == "3000"


def test_timeout_is_not_tuned_with_heuristics(fake_cluster):
    run_join(fake_cluster)
    without_timeout = conf_edit.remove_value(fake_cluster.loaded_conf, conf_edit.TIMEOUT_KEY)
    with_heuristics = conf_edit.set_value(without_timeout, "quorum.device.heuristics.mode", "on")
    install_conf(fake_cluster, with_heuristics)
    assert join_and_read_timeout(fake_cluster, replace_device=True) is None


def test_timeout_is_not_tuned_with_thirdvote_daemon(fake_cluster):
    for host in fake_cluster.hosts:
        (host.root / "own-running").touch()
    assert join_and_read_timeout(fake_cluster) is None


# Commands that only the other node runs, with the index of the host that does not.
NOT_RUN_ON_NODE = {
    ("corosync-qdevice-net-certutil -m", 0),
    ("corosync-qdevice-net-certutil -M", 1),
    ("corosync-qdevice-net-certutil -r", 1),
    ("corosync-cfgtool -R", 1),
    ("sh -c set -e; umask 077;", 1),
}


@pytest.mark.parametrize("host_index", [0, 1])
@pytest.mark.parametrize(
    "failing_command",
    [
        "corosync-qdevice-net-certutil -i",
        "corosync-qdevice-net-certutil -m",
        "corosync-qdevice-net-certutil -M",
        "corosync-qdevice-net-certutil -r",
        "certutil -L",
        # Shell scripts are identified by their first words.
        "sh -c head",
        "sh -c set -e; umask 077;",
        "sh -c set -e; [ -e",
        "corosync-cfgtool -R",
        "systemctl enable",
        "systemctl restart",
    ],
)
def test_any_error_on_any_node_is_undone(fake_cluster, failing_command, host_index):
    before = read_node_states(fake_cluster)
    output = []
    enrolment = FakeEnrolment()
    setup_job = make_join_job(fake_cluster, output, enrolment)
    setup_job.prepare()
    fake_cluster.hosts[host_index].failing_commands = {failing_command}
    if (failing_command, host_index) in NOT_RUN_ON_NODE:
        setup_job.run()
        assert enrolment.confirmed == ["office"]
        assert enrolment.revoked == []
        return
    with pytest.raises(UserError) as raised:
        setup_job.run()
    assert raised.value.hint

    # The undo needs a reload too, so it cannot finish if reloading fails.
    undo_failed = any("could not be undone" in line for line in output)
    assert undo_failed == ("cfgtool" in failing_command)
    assert read_node_states(fake_cluster) == before
    assert enrolment.confirmed == []
    assert enrolment.revoked == (["office"] if enrolment.signed else [])
    assert ("the token can be used again" in output) == bool(enrolment.signed)


def test_silent_certutil_failure_is_detected(fake_cluster):
    before = read_node_states(fake_cluster)
    setup_job = make_join_job(fake_cluster)
    setup_job.prepare()
    tool = fake_cluster.folder / "programs" / certificates.CERTUTIL
    tool.write_text("#!/bin/sh\necho 'certutil: unable to generate key'\n")

    with pytest.raises(UserError, match="made no request: certutil: unable to generate key"):
        setup_job.run()
    assert read_node_states(fake_cluster) == before


@pytest.mark.parametrize(
    ("failing_command", "restored"),
    [
        ("sh -c set -e; [ -e", PROXMOX),
        ("systemctl restart", PROXMOX.replace("version: 7", "version: 9")),
    ],
    ids=["before the reload", "after the reload"],
)
def test_undo_bumps_version_only_if_conf_was_loaded(fake_cluster, failing_command, restored):
    setup_job = make_join_job(fake_cluster)
    setup_job.prepare()
    fake_cluster.hosts[1].failing_commands = {failing_command}
    with pytest.raises(UserError):
        setup_job.run()
    assert [host.conf for host in fake_cluster.hosts] == [restored, restored]
    assert fake_cluster.loaded_conf == restored


@pytest.mark.parametrize(
    ("device_state", "hint"),
    [
        ("Connect failed", "reports 'Connect failed'"),
        ("Connected", "thirdvote clusters"),
        (None, "corosync-qdevice-tool fails on n1"),
    ],
)
def test_missing_vote_is_undone_with_device_hint(fake_cluster, monkeypatch, device_state, hint):
    monkeypatch.setattr(join_common, "VOTE_TIMEOUT_S", 0.0)
    (fake_cluster.folder / "no-vote").touch()
    if device_state is not None:
        (fake_cluster.folder / "state").write_text(device_state)
    before = read_node_states(fake_cluster)
    setup_job = make_join_job(fake_cluster)
    setup_job.prepare()
    if device_state is None:
        fake_cluster.hosts[0].failing_commands = {"corosync-qdevice-tool"}

    with pytest.raises(UserError, match="n1 does not count the device's vote after 0 s") as raised:
        setup_job.run()
    assert hint in raised.value.hint
    assert read_node_states(fake_cluster) == before


def test_rejected_cluster_shows_arbitrator_reason(fake_cluster, monkeypatch):
    """The nodes only see that the connection fails."""
    monkeypatch.setattr(join_common, "VOTE_TIMEOUT_S", 0.0)
    (fake_cluster.folder / "no-vote").touch()
    setup_job = make_join_job(
        fake_cluster,
        enrolment=FakeEnrolment(rejection=("there is another cluster of this name", "rename one")),
    )
    setup_job.prepare()

    with pytest.raises(
        UserError,
        match="the arbitrator refuses this cluster: there is another cluster of this name",
    ) as raised:
        setup_job.run()
    assert raised.value.hint == "rename one"


@pytest.mark.parametrize(
    ("enrolment_fields", "message"),
    [
        ({"by_certificate": ([1], [2])}, "pve2 still shows the cluster's earlier certificate"),
        (
            {
                "by_certificate": ([1], []),
                "rejection": ("it is revoked", "systemctl restart corosync-qdevice"),
            },
            "it is revoked",
        ),
    ],
    ids=["connected with old certificate", "rejected"],
)
def test_node_with_old_certificate_fails_join(fake_cluster, monkeypatch, enrolment_fields, message):
    """The arbitrator would reject the node as soon as the cluster has joined."""
    monkeypatch.setattr(join_common, "VOTE_TIMEOUT_S", 0.0)
    before = read_node_states(fake_cluster)
    enrolment = FakeEnrolment(**enrolment_fields)
    setup_job = make_join_job(fake_cluster, enrolment=enrolment)
    setup_job.prepare()

    with pytest.raises(UserError, match=message) as raised:
        setup_job.run()
    assert "systemctl restart corosync-qdevice" in raised.value.hint
    assert enrolment.confirmed == []
    assert enrolment.revoked == ["office"]
    assert read_node_states(fake_cluster) == before


RECEIPT_REFUSED = EnrolmentRejectedError("no such receipt", "make another token", 403)

for_each_doubt = pytest.mark.parametrize(
    ("by_certificate", "reason"),
    [
        (UserError("nothing is there"), "(nothing is there)"),
        (RECEIPT_REFUSED, "(no such receipt)"),
        (([1], []), "(the arbitrator does not see pve2)"),
    ],
    ids=["query fails", "query is refused", "node is not seen"],
)


def assert_join_is_kept(fake_cluster, enrolment):
    assert enrolment.revoked == []
    for host in fake_cluster.hosts:
        assert host.is_qdevice_running
        assert ARBITRATOR_HOST in host.path(CONF_PATH).read_text()
        assert not host.path(JOURNAL_PATH).exists()
        assert not host.path(LOCK_PATH).is_symlink()


@for_each_doubt
def test_doubt_keeps_older_certificates_valid(fake_cluster, monkeypatch, by_certificate, reason):
    monkeypatch.setattr(join_common, "VOTE_TIMEOUT_S", 0.0)
    enrolment = FakeEnrolment(by_certificate=by_certificate, revokes_older=True)

    with pytest.raises(UserError, match="the older ones are still valid") as raised:
        run_join(fake_cluster, enrolment=enrolment)

    assert reason in str(raised.value)
    assert "thirdvote ca revoke SERIAL" in raised.value.hint
    assert enrolment.confirmed == []
    assert_join_is_kept(fake_cluster, enrolment)


@for_each_doubt
def test_doubt_only_warns_if_nothing_is_revoked(fake_cluster, monkeypatch, by_certificate, reason):
    monkeypatch.setattr(join_common, "VOTE_TIMEOUT_S", 0.0)
    enrolment = FakeEnrolment(by_certificate=by_certificate)

    output = run_join(fake_cluster, enrolment=enrolment)

    assert any(line.startswith("warning: ") and reason in line for line in output)
    assert enrolment.confirmed == ["office"]


def test_check_of_the_certificates_is_retried(fake_cluster):
    enrolment = FakeEnrolment(revokes_older=True)
    enrolment.nodes_by_certificate = Mock(side_effect=[UserError("restarting"), ([1, 2], [])])

    run_join(fake_cluster, enrolment=enrolment)

    assert enrolment.confirmed == ["office"]


@pytest.mark.parametrize("spends_token", [True, False])
def test_failed_revocation_fails_the_join(fake_cluster, spends_token):
    enrolment = FakeEnrolment(revokes_older=True)
    error = UserError("no answer")
    enrolment.confirm_certificate = Mock(side_effect=[error, "" if spends_token else error])

    with pytest.raises(UserError, match=r"no answer.*the older ones may still be valid") as raised:
        run_join(fake_cluster, enrolment=enrolment)

    enrolment.confirm_certificate.assert_called_with("office", may_revoke=False)
    assert ("Do not repeat" in raised.value.hint) is not spends_token
    assert_join_is_kept(fake_cluster, enrolment)


def resume_killed_join(fake_cluster, enrolment):
    """Complete a join that was killed just before it had finished."""
    run_join(fake_cluster)
    for host in fake_cluster.hosts:
        write_entry(host, JournalEntry(JOIN, ARBITRATOR_HOST, "receipt", is_started=True))
    run_join(fake_cluster, enrolment=enrolment)


def test_resumed_join_checks_before_it_revokes(fake_cluster, monkeypatch):
    monkeypatch.setattr(join_common, "VOTE_TIMEOUT_S", 0.0)
    enrolment = FakeEnrolment(by_certificate=UserError("nothing is there"), revokes_older=True)

    with pytest.raises(UserError, match="the older ones are still valid"):
        resume_killed_join(fake_cluster, enrolment)

    assert enrolment.signed == enrolment.confirmed == []


@pytest.mark.parametrize(
    ("by_certificate", "confirmed"), [(([1, 2], []), ["office"]), (RECEIPT_REFUSED, [])]
)
def test_resumed_join_confirms_only_once(fake_cluster, by_certificate, confirmed):
    enrolment = FakeEnrolment(by_certificate=by_certificate, revokes_older=True)

    resume_killed_join(fake_cluster, enrolment)

    assert enrolment.signed == []
    assert enrolment.confirmed == confirmed


def test_interruption_is_undone(fake_cluster):
    before = read_node_states(fake_cluster)
    interruption = InterruptFlag()
    output = []

    def report(text):
        output.append(text)
        interruption.is_set = interruption.is_set or text.startswith("all nodes: wait")

    setup_job = SetupJob(
        join.plan,
        fake_cluster.running_cluster,
        report,
        FakeEnrolment(),
        JoinOptions(ARBITRATOR_HOST),
        interruption=interruption,
    )
    setup_job.prepare()
    with pytest.raises(Interrupted):
        setup_job.run()
    assert read_node_states(fake_cluster) == before
    assert "undo: n2: stop corosync-qdevice" in output


def test_concurrent_conf_change_is_preserved(fake_cluster):
    setup_job = make_join_job(fake_cluster)
    setup_job.prepare()
    changed = PROXMOX.replace("config_version: 7", "config_version: 8")
    fake_cluster.hosts[1].path(CONF_PATH).write_text(changed)
    with pytest.raises(UserError, match="somebody else has changed"):
        setup_job.run()
    assert [host.conf for host in fake_cluster.hosts] == [PROXMOX, changed]


def test_another_device_is_replaced_only_on_request(fake_cluster, monkeypatch):
    run_join(fake_cluster)
    with pytest.raises(
        UserError, match=f"already uses this arbitrator, at its address {ARBITRATOR_HOST}"
    ) as raised:
        make_join_job(fake_cluster, host="10.0.0.8").prepare()
    assert "`thirdvote enroll open --cluster office --replace` on the arb" in raised.value.hint

    monkeypatch.setattr(FakeEnrolment, "fetch_authority", lambda self: "another\n")
    with pytest.raises(UserError, match=f"already has a device: {ARBITRATOR_HOST}"):
        make_join_job(fake_cluster, host="10.0.0.8").prepare()

    run_join(fake_cluster, host="10.0.0.8", replace_device=True)
    assert "host: 10.0.0.8" in fake_cluster.loaded_conf

    first = fake_cluster.hosts[0]
    assert first.path(f"{CONF_PATH}{ORIGINAL_SUFFIX}").read_text() == PROXMOX
    assert first.path(f"{certificates.DATABASE_PATH}.replaced/cert9.db").exists()


def test_failed_replacement_never_stops_old_device(fake_cluster):
    run_join(fake_cluster)
    before = read_node_states(fake_cluster)
    for host in fake_cluster.hosts:
        (host.root / "systemctl").unlink()
    setup_job = make_join_job(
        fake_cluster,
        enrolment=FakeEnrolment(signing_error="the token has expired"),
        replace_device=True,
    )
    setup_job.prepare()

    with pytest.raises(UserError, match="the token has expired"):
        setup_job.run()
    assert read_node_states(fake_cluster) == before
    for host in fake_cluster.hosts:
        assert "stop" not in (host.root / "systemctl").read_text()


def test_existing_device_keeps_its_timeout(fake_cluster):
    run_join(fake_cluster, timeout_ms=3_000)
    assert make_join_job(fake_cluster, timeout_ms=3_000).prepare() == []
    with pytest.raises(UserError, match="with another timeout"):
        make_join_job(fake_cluster, timeout_ms=2_000).prepare()


def test_second_join_changes_nothing(fake_cluster):
    run_join(fake_cluster)
    before = read_node_states(fake_cluster)
    enrolment = FakeEnrolment()
    setup_job = make_join_job(fake_cluster, enrolment=enrolment)
    assert setup_job.prepare() == []
    # There is one step, which prints nothing.
    assert [step.description for step in setup_job.plan.steps] == [""]

    setup_job.run()
    assert read_node_states(fake_cluster) == before
    assert enrolment.signed == []
    assert enrolment.confirmed == []


def test_second_join_still_reports_node_names(fake_cluster):
    """A node may have been added or renamed since the first join."""
    run_join(fake_cluster)
    enrolment = FakeEnrolment()
    setup_job = make_join_job(fake_cluster, enrolment=enrolment)
    setup_job.prepare()
    setup_job.run()
    assert enrolment.times["names"] == [{"node": 1, "name": "pve1"}, {"node": 2, "name": "pve2"}]


@pytest.mark.parametrize("is_advised", [True, False], ids=["not set", "chosen"])
def test_second_join_suggests_tune_for_default_timeout(fake_cluster, is_advised):
    run_join(fake_cluster, timeout_ms=10_000)
    if is_advised:
        text = conf_edit.remove_value(fake_cluster.loaded_conf, conf_edit.TIMEOUT_KEY)
        install_conf(fake_cluster, text)
    setup_job = make_join_job(fake_cluster)
    setup_job.prepare()
    assert ("with ` tune` at its very end" in setup_job.plan.idle_message()) is is_advised


def test_summary_derives_fault_tolerance_from_votes(tmp_path):
    fake_cluster = create_fake_cluster(tmp_path, with_nodes(PROXMOX, 3), count=3)
    setup_job = make_join_job(fake_cluster, force=True)
    setup_job.prepare()
    setup_job.run()
    assert setup_job.plan.done_message().endswith(
        "survives the loss of 2 of its 3 nodes, unless the arbitrator runs on one of them"
    )

    # Change the device as if the third node had been added after the join.
    text = fake_cluster.loaded_conf.replace("model: net", "model: net\n    votes: 1")
    install_conf(fake_cluster, text.replace("lms", "ffsplit"))
    second_job = make_join_job(fake_cluster)
    second_job.prepare()
    summary = "survives the loss of 1 of its 3 nodes, as it would without the arbitrator"
    assert summary in second_job.plan.idle_message()


def test_summary_warns_if_quorum_needs_arbitrator(tmp_path):
    conf = PROXMOX.replace("nodeid: 2\n    quorum_votes: 1", "nodeid: 2\n    quorum_votes: 0")
    fake_cluster = create_fake_cluster(tmp_path, conf)
    setup_job = make_join_job(fake_cluster, force=True)
    setup_job.prepare()
    assert setup_job.plan.done_message().endswith(
        "has the arbitrator's vote, but loses quorum if pve1 or the arbitrator fails"
    )


@pytest.mark.parametrize("file", ["running", "enabled"])
def test_stopped_or_disabled_daemon_is_started(fake_cluster, file):
    run_join(fake_cluster)
    (fake_cluster.hosts[1].root / file).unlink()
    output = run_join(fake_cluster)

    assert [line for line in output if "start" in line] == [
        "n2: start corosync-qdevice, now and at each boot"
    ]
    assert all(host.is_qdevice_running for host in fake_cluster.hosts)
    assert all(host.is_enabled for host in fake_cluster.hosts)


def simulate_reinstall(host):
    shutil.rmtree(host.path("/etc/corosync/qdevice"))
    (host.root / "running").unlink()
    (host.root / "enabled").unlink()


def test_reinstalled_node_gets_copy_of_certificates(fake_cluster):
    run_join(fake_cluster)
    simulate_reinstall(fake_cluster.hosts[1])
    enrolment = FakeEnrolment()
    output = run_join(fake_cluster, enrolment=enrolment)
    assert "n2: start corosync-qdevice, now and at each boot" in output
    assert not any("stop" in line for line in output), "the other node keeps its vote"
    assert enrolment.signed == []

    first, second = fake_cluster.hosts
    key = first.path(certificates.KEY_PATH).read_text()
    assert second.path(certificates.KEY_PATH).read_text() == key
    assert certificates.has_certificate(second)
    assert second.is_qdevice_running is True
    assert second.is_enabled is True


def test_node_with_old_certificates_gets_current_ones(fake_cluster):
    """The node was restored from a backup, so the arbitrator rejects it."""
    run_join(fake_cluster)
    first, second = fake_cluster.hosts
    database = second.path(f"{certificates.DATABASE_PATH}/cert9.db")
    database.write_text("authority of last year\ntaken\n")
    (second.root / "state").write_text("Connect failed")
    enrolment = FakeEnrolment()
    output = run_join(fake_cluster, enrolment=enrolment)

    assert "n2: install certificate and key" in output
    assert not any("n1: stop" in line for line in output), "the other node keeps its vote"
    assert enrolment.signed == []
    assert database.read_text() == first.path(f"{certificates.DATABASE_PATH}/cert9.db").read_text()


def test_failed_start_on_reinstalled_node_is_undone(fake_cluster):
    run_join(fake_cluster)
    simulate_reinstall(fake_cluster.hosts[0])
    before = read_node_states(fake_cluster)
    setup_job = make_join_job(fake_cluster)
    setup_job.prepare()
    fake_cluster.hosts[0].failing_commands = {"systemctl restart"}

    with pytest.raises(UserError, match="n1: systemctl failed"):
        setup_job.run()
    assert read_node_states(fake_cluster) == before


def test_reinstalled_cluster_gets_new_certificate(fake_cluster):
    run_join(fake_cluster)
    for host in fake_cluster.hosts:
        simulate_reinstall(host)
    enrolment = FakeEnrolment()
    run_join(fake_cluster, enrolment=enrolment)
    assert len(enrolment.signed) == 1
    assert [host.is_qdevice_running for host in fake_cluster.hosts] == [True, True]


def test_renamed_cluster_needs_corosync_restart(fake_cluster):
    run_join(fake_cluster)
    for host in fake_cluster.hosts:
        host.path(CONF_PATH).write_text(
            host.conf.replace("cluster_name: office", "cluster_name: branch")
        )
    before = read_node_states(fake_cluster)

    with pytest.raises(
        UserError, match="n1 still calls the cluster 'office': it uses the name 'branch'"
    ) as raised:
        make_join_job(fake_cluster, replace_device=True).prepare()
    assert "systemctl restart corosync" in raised.value.hint
    assert read_node_states(fake_cluster) == before


def test_name_with_umlaut_and_punctuation_is_accepted():
    certificates.check_cluster_name("Büro 2 a.b-c_d")


@pytest.mark.parametrize("name", ["a,b", "a=b", 'a"b', "a\\b", "#a", "<a>"])
def test_name_unsupported_by_stock_tool_is_rejected(name):
    with pytest.raises(UserError, match="cannot make a request for a cluster name with"):
        certificates.check_cluster_name(name)


def test_wrong_clock_on_other_node_is_reported(fake_cluster):
    date = fake_cluster.folder / "programs" / "date"
    # On node 2, it is 300 s after the epoch.
    date.write_text('#!/bin/sh\n[ $NUMBER = 2 ] && echo 300 || exec /bin/date "$@"\n')
    date.chmod(0o755)
    with pytest.raises(UserError, match="it is 1970-01-01 00:05 UTC on n2"):
        make_join_job(fake_cluster).prepare()


def test_unreachable_arbitrator_is_an_error(fake_cluster):
    """The fake nodes can connect to every address except 10.0.0.66."""
    with pytest.raises(
        UserError, match=r"n1 cannot connect to the arbitrator at 10\.0\.0\.66, port 5403"
    ):
        make_join_job(fake_cluster, host="10.0.0.66").prepare()


def test_certutil_failure_is_not_blamed_on_the_database(fake_cluster):
    host = fake_cluster.hosts[0]
    certificates.create_database(host, "authority\n")
    host.failing_commands = {"certutil"}
    with pytest.raises(UserError, match="certutil has failed") as raised:
        certificates.install_bundle(host, b"bundle", "certificate", None)
    assert raised.value.hint.startswith("try it on n1: certutil")
