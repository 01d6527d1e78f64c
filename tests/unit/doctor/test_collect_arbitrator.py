"""Tests for collecting facts about a local arbitrator, either thirdvote or corosync-qnetd."""

import fcntl
import os
import sqlite3
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.fakes.control_socket import fake_control_socket
from tests.support.fakes.node_hosts import script_that_prints
from tests.support.samples.certificate_requests import NOW, make_csr
from tests.support.samples.doctor_facts import FakeRootHost
from tests.support.samples.groups import as_standby
from thirdvote.certificates import (
    cluster_certificates,
    inventory,
    paths,
    revocation,
    rollover,
    server_certificates,
    stock,
)
from thirdvote.common.storage.data_lock import lock_data_directory
from thirdvote.common.storage.open_modes import ModeGuard
from thirdvote.common.system.formatting import format_datetime
from thirdvote.core.model.node_names import names_by_id
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.core.settings import Settings
from thirdvote.doctor import check_arbitrator, collect_arbitrator
from thirdvote.doctor.collect_arbitrator import (
    collect,
    collect_stock,
    is_arbitrator,
    is_stock_arbitrator,
)
from thirdvote.doctor.observations import ControlSocketState, StockCluster
from thirdvote.explain.findings import FindingKind
from thirdvote.node_setup.execution.host import EXIT_TIMEOUT

# The steps that the fake control socket plays to set up a cluster, which is called "story".
STORY = (
    "cluster ffsplit of nodes 1 2, tie-breaker lowest",
    "nodes 1 2 start together in ring 1.a",
    "names pve1 pve2",
)


@pytest.fixture(autouse=True)
def fake_port_probe(monkeypatch):
    """Make the probe return its target, so that `port_problem` shows what was probed."""
    monkeypatch.setattr(
        collect_arbitrator, "probe_port", lambda host, port: f"probed {host} {port}"
    )


@pytest.fixture
def settings(tmp_path):
    data = tmp_path / "data"
    server_certificates.ensure(data)
    return Settings(data=str(data), control=str(data / "control.sock"))


def fake_host(directory, **programs):
    """Return a host at 192.0.2.20 whose programs are replaced by these shell scripts."""
    address = "echo '2: lan    inet 192.0.2.20/24 scope global lan'"
    return FakeRootHost(directory / "host", **{"ss": "exit 0", "ip": address, **programs})


def test_collects_running_arbitrator(tmp_path, settings):
    with fake_control_socket(Path(settings.control), STORY, status={"data": settings.data}):
        facts = collect(fake_host(tmp_path), settings)
    assert facts.control_state == ControlSocketState.RESPONDING
    assert facts.listen_host == "::"
    assert facts.listen_port == 5403
    assert facts.port_problem == "probed :: 5403"

    (cluster,) = facts.clusters
    assert facts.status["pid"] == 4711
    assert cluster.name == "story"
    assert [node.node for node in cluster.nodes] == [1, 2]
    assert names_by_id(cluster.names) == {1: "pve1", 2: "pve2"}

    certificates = server_certificates.describe_certificates(Path(settings.data))
    assert facts.fingerprints == tuple(
        certificate.fingerprint_sha256 for certificate in certificates
    )
    assert facts.revoked_serials == ()
    assert facts.addresses == ("192.0.2.20",)
    assert facts.file_system.kind

    files = {Path(file.path).name: file for file in facts.files}
    assert files["ca.key"].is_secret
    assert not files["ca.key"].is_directory
    assert files["pki"].is_directory
    assert not files["pki"].is_secret
    assert files["control.sock"].is_secret
    assert not files["control.sock"].is_directory


@pytest.mark.parametrize(
    ("error", "state"),
    [
        (PermissionError(), ControlSocketState.PERMISSION_DENIED),
        (TimeoutError(), ControlSocketState.UNRESPONSIVE),
    ],
)
def test_socket_state_depends_on_error_not_path(tmp_path, settings, monkeypatch, error, state):
    def fail_to_connect(*_):
        raise error

    monkeypatch.setattr("socket.socket.connect", fail_to_connect)
    settings = replace(settings, control=str(tmp_path / "permission"))

    assert collect(fake_host(tmp_path), settings).control_state is state


def test_standby_is_healthy_while_another_leads(tmp_path, settings):
    group = to_json(replace(as_standby(), leader="b", since="2026-01-01T00:00:00+00:00"))
    with fake_control_socket(
        Path(settings.control), STORY, status={"data": settings.data, "group": group}
    ):
        facts = collect(fake_host(tmp_path), settings)
    leader_text = f"b has led since {format_datetime('2026-01-01T00:00:00+00:00')}"
    assert facts.control_state == ControlSocketState.STANDBY
    assert facts.port_problem == ""

    first, *_ = check_arbitrator.check(facts)
    assert first.what == f"this arbitrator is a standby: {leader_text}"


def test_collects_process_that_occupies_the_port(tmp_path, settings):
    listening = 'LISTEN 0 1 *:5403 *:* users:(("corosync-qnetd",pid=4,fd=5))'
    facts = collect(fake_host(tmp_path, ss=f"echo '{listening}'"), settings)

    assert facts.control_state == ControlSocketState.NOT_RUNNING
    assert facts.lock_owner_pid is None
    assert facts.port_listener == 'users:(("corosync-qnetd",pid=4,fd=5))'


def test_other_data_directory_is_reported_not_stopped(tmp_path, settings):
    """The data directory was copied, and the arbitrator was started with the copy."""
    moved = tmp_path / "moved"
    listening = f'LISTEN 0 1 *:5403 *:* users:(("thirdvote",pid={os.getpid()},fd=5))'
    with lock_data_directory(moved), fake_control_socket(moved / "control.sock"):
        facts = collect(fake_host(tmp_path, ss=f"echo '{listening}'"), settings)
    (finding,) = check_arbitrator.check(facts)

    expected = f"the arbitrator runs with the data directory {moved}, not with {settings.data}"
    assert finding.what == expected
    assert finding.remedy == (f"thirdvote doctor --data {moved}",)


def test_silent_lock_holder_counts_as_hung(tmp_path, settings):
    lock = Path(settings.data) / "lock"
    lock.write_text(f"{os.getpid()}\n")
    with lock.open() as lock_file:
        fcntl.flock(lock_file, fcntl.LOCK_EX)
        facts = collect(fake_host(tmp_path), settings)

    assert facts.control_state == ControlSocketState.UNRESPONSIVE
    assert facts.lock_owner_pid == os.getpid()


def test_stopped_arbitrator_shows_keys_that_were_open(tmp_path, settings):
    Path(settings.data, "pki/ca.key").chmod(0o644)
    ModeGuard(settings).check()
    (problem,) = collect(fake_host(tmp_path), settings).certificate_problems

    assert problem.kind.id == "files-exposed"
    assert problem.text.startswith("other users could read the arbitrator's keys")
    assert "thirdvote ca renew --all" in problem.hint


def test_linked_data_directory_can_be_repaired(tmp_path, settings):
    (tmp_path / "link").symlink_to(settings.data)
    (tmp_path / "link/pki/ca.key").chmod(0o644)
    facts = collect(fake_host(tmp_path), Settings(data=str(tmp_path / "link"), control="none"))
    fixes = [finding.fix for finding in check_arbitrator.check(facts)]

    assert ("chmod", "600", f"{settings.data}/pki/ca.key") in fixes


def test_arbitrator_is_detected_by_its_files(tmp_path, settings):
    missing = Settings(data=str(tmp_path / "none"), control=str(tmp_path / "none/c"))
    assert is_arbitrator(settings) is True
    assert is_arbitrator(missing) is False

    facts = collect(fake_host(tmp_path), missing)
    assert facts.file_system is None
    assert facts.files == ()
    assert facts.fingerprints == ()


def test_corrupt_files_of_stopped_arbitrator(tmp_path, settings):
    path = Path(settings.data) / "ledger.db"
    with closing(sqlite3.connect(path)) as database:
        database.execute("CREATE TABLE t (x)")
    host = fake_host(tmp_path)
    assert collect(host, settings).ledger_problem == ""

    path.write_bytes(b"SQLite format 3\0" + b"\xff" * 4_000)
    (Path(settings.data) / "pki/server.crt").write_text("no certificate")
    facts = collect(host, settings)
    assert facts.ledger_problem

    (problem,) = facts.certificate_problems
    assert problem.kind == FindingKind.CERTIFICATES_UNUSABLE
    assert "server.crt" in problem.reason


def test_interrupted_ca_renewal_is_neither_reported_nor_touched(tmp_path, settings):
    """The next start finishes it. Advice to delete the server's key would only do harm."""
    pki = paths.pki_layout(Path(settings.data))
    staged_key = pki.path / "change/pki/server.key"
    staged_key.parent.mkdir(parents=True)
    pki.server_key.rename(staged_key)

    assert collect(fake_host(tmp_path), settings).certificate_problems == ()
    assert staged_key.exists()


def test_interrupted_import_is_not_called_a_missing_key(tmp_path, settings):
    """A new server key is harmless, but the next start would create a new CA."""
    for path in paths.pki_layout(Path(settings.data)).path.iterdir():
        path.unlink()

    (problem,) = collect(fake_host(tmp_path), settings).certificate_problems
    assert "there is no certificate authority" in problem.reason


def test_unopenable_ledger_is_not_called_corrupt(tmp_path, settings, monkeypatch):
    """On a read-only disk, advice to move the ledger away would lose the record of holders."""
    (Path(settings.data) / "ledger.db").touch()
    monkeypatch.setattr(
        collect_arbitrator, "sqlite_uri", lambda path: f"file:{tmp_path}/none?mode=ro"
    )

    assert collect(fake_host(tmp_path), settings).ledger_problem == ""


def test_missing_server_key_is_reported_when_stopped(tmp_path, settings):
    """The next start would fail. A running arbitrator reports this itself."""
    key = Path(settings.data) / "pki/server.key"
    key.unlink()
    (problem,) = collect(fake_host(tmp_path), settings).certificate_problems
    assert problem.reason == f"the key of the server certificate, {key}, is missing"

    with fake_control_socket(Path(settings.control), STORY, status={"data": settings.data}):
        assert collect(fake_host(tmp_path / "running"), settings).certificate_problems == ()


def test_symlinked_key_has_mode_of_target(tmp_path, settings):
    key = Path(settings.data) / "pki" / "ca.key"
    key.rename(tmp_path / "elsewhere")
    key.symlink_to(tmp_path / "elsewhere")
    facts = collect(fake_host(tmp_path), settings)

    assert [file.mode for file in facts.files if file.path == str(key)] == [0o600]


def test_revoked_certificates_are_listed(tmp_path, settings):
    data = Path(settings.data)
    cluster_certificates.sign(data, make_csr("office"), "office", NOW)
    (signed,) = inventory.load(data / "pki")
    revocation.revoke(data, revocation.resolve_target(data, "office"), "a test", NOW)

    facts = collect(fake_host(tmp_path), settings)

    assert facts.revoked_serials == (signed.serial_number,)


def test_both_cas_are_listed_during_rollover(tmp_path, settings):
    """Nodes that trust the old CA are still presented with the old server certificate."""
    before = collect(fake_host(tmp_path), settings).fingerprints
    rollover.begin(paths.pki_layout(Path(settings.data)), NOW)
    facts = collect(fake_host(tmp_path / "later"), settings)

    assert facts.certificate_problems == ()
    assert len(facts.fingerprints) == 4
    assert {*before} <= {*facts.fingerprints}


STOCK_STATUS = (
    "QNetd address:\t\t\t*:5404\nTLS:\t\t\t\tSupported (client certificate required)\n"
    "Connected clients:\t\t3\n"
)

STOCK_CLUSTERS = """\
Cluster "office":
    Algorithm:\t\tFifty-Fifty split (KAP Tie-breaker)
    Node ID 1:
        Client address:\t\t::ffff:192.0.2.1:41122
        Configured node list:\t1 (74), 2, 3
        Vote:\t\t\tNo change (ACK)
    Node ID 2:
        Client address:\t\t192.0.2.2:41124
        Configured node list:\t1, 2, 3
        Vote:\t\t\tNACK (NACK)
Cluster "lab":
    Algorithm:\t\tLMS
    Node ID 5:
        Client address:\t\t192.0.2.5:1
"""


@pytest.fixture
def stock_database(tmp_path, monkeypatch):
    directory = tmp_path / "qnetd/nssdb"
    directory.parent.mkdir()
    stock.initialize(directory, stock.GROUP_READABLE_MODES, lambda text: None)
    monkeypatch.setattr(collect_arbitrator, "STOCK_DIRECTORY", directory)
    return directory


def test_collects_running_stock_server(tmp_path, stock_database):
    list_clusters = script_that_prints(STOCK_CLUSTERS)
    tool = f"case $1 in -l) {list_clusters}\n;; esac\n{script_that_prints(STOCK_STATUS)}"
    facts = collect_stock(fake_host(tmp_path, corosync_qnetd_tool=tool))

    assert facts.is_stock is True
    assert facts.control_state == ControlSocketState.RESPONDING
    assert facts.listen_host is None
    assert facts.listen_port == 5404
    assert facts.status == {"tls": "on", "client_certificate": True}
    assert facts.port_problem == "probed None 5404"
    assert len(facts.fingerprints) == 2
    assert facts.certificate_problems == ()
    assert facts.files[0].mode == 0o750
    assert facts.stock_clusters == (
        StockCluster(
            "office",
            missing=(3,),
            without_vote={2: "NACK (NACK)"},
            addresses={1: "192.0.2.1", 2: "192.0.2.2"},
        ),
        StockCluster("lab", missing=(), without_vote={5: ""}, addresses={5: "192.0.2.5"}),
    )


@pytest.mark.parametrize(
    ("tool", "state"),
    [
        ('echo "Can\'t connect" >&2; exit 3', ControlSocketState.NOT_RUNNING),
        ("echo 'Permission denied' >&2; exit 3", ControlSocketState.PERMISSION_DENIED),
        (f"exit {EXIT_TIMEOUT}", ControlSocketState.UNRESPONSIVE),
    ],
)
def test_stock_tool_failure_sets_socket_state(tmp_path, stock_database, tool, state):
    assert collect_stock(fake_host(tmp_path, corosync_qnetd_tool=tool)).control_state is state


def test_unusable_stock_certificates_are_reported(tmp_path, stock_database, monkeypatch):
    host = fake_host(tmp_path, corosync_qnetd_tool="exit 3")
    (stock_database / "cert9.db").write_bytes(b"no database")
    (corrupt,) = collect_stock(host).certificate_problems
    assert "cert9.db" in corrupt.reason

    monkeypatch.setattr(collect_arbitrator, "STOCK_DIRECTORY", tmp_path / "none")
    (missing,) = collect_stock(host).certificate_problems
    assert missing.hint == "make one: corosync-qnetd-certutil -i"


def test_stock_name_uses_stock_certificates(tmp_path, stock_database, settings, monkeypatch):
    monkeypatch.setattr(collect_arbitrator, "QNETD_CONTROL", settings.control)

    facts = collect(fake_host(tmp_path), settings)
    stock_facts = collect_stock(fake_host(tmp_path / "stock"))

    assert facts.fingerprints
    assert facts.fingerprints == stock_facts.fingerprints


def test_thirdvote_under_stock_name_is_not_stock(monkeypatch, tmp_path):
    for name in ("QNETD_SOCKET", "QNETD_CONTROL"):
        monkeypatch.setattr(collect_arbitrator, name, str(tmp_path / name))
    assert not is_stock_arbitrator()

    (tmp_path / "QNETD_SOCKET").touch()
    assert is_stock_arbitrator()

    (tmp_path / "QNETD_CONTROL").touch()
    assert not is_stock_arbitrator()

    (tmp_path / "QNETD_CONTROL").unlink()
    (tmp_path / "QNETD_SOCKET").rename(tmp_path / "socket")
    (tmp_path / "QNETD_SOCKET").symlink_to(tmp_path / "socket")
    assert not is_stock_arbitrator()


def test_disk_that_hangs_is_not_examined(tmp_path, settings):
    status = {"data": settings.data, "ledger": {"state": "failing", "hung": True}}
    with fake_control_socket(Path(settings.control), STORY, status=status):
        facts = collect(fake_host(tmp_path), settings)
    assert (facts.file_system, facts.fingerprints) == (None, ())
