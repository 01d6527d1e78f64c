"""Tests for the checks that turn doctor's observations into findings.

`make_node_facts()` and `make_arbitrator_facts()` describe healthy hosts of the cluster "office",
and each test overrides the fields it is about. `get_problem_ids()` omits findings that are OK.
In tables, `expected_ids` is a space-separated list. A finding's `remedy` is advice for the user,
and its `fix` is a command that doctor can run itself.

`make_quorum_status()` takes each node's device flags as corosync-quorumtool prints them: alive (A
or NA), voting (V or NV) and master wins (NMW), or NR if no device is registered.
"""

import re
import tomllib
from dataclasses import replace
from datetime import timedelta

import pytest

from tests.support.samples.clusters import (
    build_cluster,
    build_degraded_cluster,
    build_node,
    build_node_names,
    build_proxied_cluster,
    build_split_cluster,
)
from tests.support.samples.doctor_facts import (
    AUTHORITY,
    CLUSTER,
    CONF,
    DEVICE,
    LONE_NODE_QUORUM,
    NOW,
    PROBE,
    SERVER,
    STATUS,
    UNITS,
    get_only_finding,
    get_problem_ids,
    make_arbitrator_facts,
    make_node_facts,
    make_observations,
    make_quorum_status,
)
from tests.support.samples.groups import (
    HEALTHY_GROUP,
    as_standby,
    with_third_arbitrator,
    with_unreachable_etcd,
)
from thirdvote.api.shapes import ClusterTimes, KnownNode
from thirdvote.certificates.expiry import describe_expiry
from thirdvote.certificates.expiry_warning import CertificateWarning
from thirdvote.common.system import deployment
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.core.portable.quorum_device import Dependency
from thirdvote.core.settings import ClusterSettings, Settings
from thirdvote.doctor import check_connection, check_node
from thirdvote.doctor.checks import run_checks
from thirdvote.doctor.observations import (
    ControlSocketState,
    DatabaseFacts,
    FileFacts,
    FileSystem,
    ProbeResult,
    ProbeStage,
    StockCluster,
    SystemdUnit,
)
from thirdvote.errors import UserError
from thirdvote.explain.findings import FindingKind, Severity, worst_severity
from thirdvote.explain.health.arbitrator_health import ArbitratorProblem, parse_certificate_warnings
from thirdvote.node_setup.nodes.node_files import (
    GUARD_FILES,
    REPORT_FILES,
    SHUTDOWN_NOTICE,
    UPGRADE_HOOK,
)
from thirdvote.node_setup.nodes.sbd import SbdConfig
from thirdvote.types import ClusterName

MIB = 1 << 20
TIB = 1 << 40

COROSYNC_UNIT = UNITS[0]
NO_FIX = ()
DATABASE = make_node_facts().database
LOOPBACK_NODE = build_node(1, address="::1:40001")
# A cluster whose only connected node connects from the loopback address.
LOOPBACK_SURVIVOR = replace(
    build_degraded_cluster(),
    nodes=tuple(
        replace(node, address=LOOPBACK_NODE.address) for node in build_degraded_cluster().nodes
    ),
)
NO_DEVICE_CONF = CONF[: CONF.index("  device {")] + "}\n"
THREE_NODE_CONF = CONF.replace(
    "nodelist {\n",
    "nodelist {\n  node {\n    name: n3\n    nodeid: 3\n    ring0_addr: 192.0.2.3\n  }\n",
)
BOUNDS = build_degraded_cluster().bounds
TIMES = ClusterTimes(token_ms=3_000, timeout_ms=2_500, sync_timeout_ms=30_000, wait_for_all=False)
NEWER_CONF = CONF.replace("config_version: 5", "config_version: 6")
DEFAULT_TIMEOUT_CONF = CONF.replace("    timeout: 2500\n", "")
LONG_SYNC_TIMEOUT_CONF = CONF.replace("timeout: 2500", "timeout: 2500\n    sync_timeout: 40000")
# The runtime configuration of a node that runs `thirdvote node`.
CMAP_WITH_LEASE = {
    **make_node_facts().runtime_conf,
    "runtime.thirdvote.quorum.device.timeout.set": "500",
}


def second_node(**changes):
    """Return the facts of n2, the peer of the default node n1."""
    defaults = {
        "where": "n2",
        "quorum": make_quorum_status("A,V,NMW", "A,V,NMW", own=2),
        "addresses": ("192.0.2.2",),
    }
    return make_node_facts(**defaults | changes)


def diagnose(*nodes, **other_observations):
    """Return all findings for these hosts."""
    return run_checks(make_observations(*nodes, **other_observations))


def diagnose_node(**changes):
    return diagnose(make_node_facts(**changes))


def diagnose_arbitrator(**changes):
    return diagnose(arbitrators=(make_arbitrator_facts(**changes),))


def node_problem_ids(**changes):
    """Return the IDs of the findings for a node that is healthy except for `changes`."""
    return get_problem_ids(diagnose_node(**changes))


def arbitrator_problem_ids(**changes):
    """Return the IDs of the findings for an arbitrator that is healthy except for `changes`."""
    return get_problem_ids(diagnose_arbitrator(**changes))


def file_system(free_bytes=TIB, kind="ext4", is_read_only=False):
    return FileSystem(free_bytes=free_bytes, kind=kind, is_read_only=is_read_only)


def status_with_group(group):
    return {**STATUS, "group": to_json(group)}


def with_conf(old, new):
    """Return the node facts to override for this edit of corosync.conf."""
    assert old in CONF
    return {"conf_text": CONF.replace(old, new)}


@pytest.mark.parametrize("stopped_cleanly", [True, False])
def test_node_may_be_off_only_after_clean_shutdown(stopped_cleanly):
    cluster = build_cluster(
        build_node(1, members=(1,)),
        unconnected=(KnownNode(node=2, stopped_cleanly=stopped_cleanly),),
        may_be_off=(2,),
    )
    expected_ids = [] if stopped_cleanly else [FindingKind.NODE_NOT_CONNECTED.id]
    assert list(arbitrator_problem_ids(clusters=(cluster,))) == expected_ids


def test_assumed_token_timeout_is_reported():
    """Unless the nodes are examined, the token timeout is known only if they reported it."""
    assumed = replace(BOUNDS, assumed_token_ms=3_000)
    unreported = build_cluster(bounds=assumed, times=None)
    reported = build_cluster(bounds=assumed, times=TIMES)
    observations = make_observations(arbitrators=(make_arbitrator_facts(clusters=(unreported,)),))
    finding = get_only_finding(run_checks(observations), "arbitrator-to-be-told")
    assert finding.what.startswith("'office': ")
    assert "assumes `token: 3000`" in finding.what
    assert "thirdvote tune" in finding.remedy

    findings = run_checks(replace(observations, nodes=(make_node_facts(), second_node())))
    assert get_problem_ids(findings) == []
    assert arbitrator_problem_ids(clusters=(reported,)) == []


def diagnose_stock_arbitrator(cluster):
    """Return the findings for a corosync-qnetd that requires TLS and serves this cluster."""
    return diagnose_arbitrator(
        is_stock=True,
        status={"tls": "required", "client_certificate": True},
        clusters=(),
        stock_clusters=(cluster,),
    )


def test_stock_arbitrator_reports_nodes_without_vote():
    cluster = StockCluster(
        "office",
        missing=(3,),
        without_vote={2: "NACK (NACK)"},
        addresses={1: "192.0.2.1", 2: "192.0.2.2"},
    )

    findings = diagnose_stock_arbitrator(cluster)

    assert get_problem_ids(findings) == [
        "node-not-connected",
        "node-without-vote",
        "stock-arbitrator",
    ]
    expected = "node 2 does not have the vote: corosync-qnetd-tool shows its vote as NACK (NACK)"
    assert get_only_finding(findings, "node-without-vote").what == expected


def test_local_probe_does_not_speak_for_the_nodes():
    """A firewall can admit the nodes, and still block loopback."""
    findings = diagnose_arbitrator(port_problem="timed out")
    assert any("nodes may be unable to connect" in finding.what for finding in findings)


def test_stock_arbitrator_on_a_node_is_reported():
    arbitrator_address = "192.0.2.20"
    cluster = StockCluster(
        "office", missing=(), without_vote={}, addresses={1: arbitrator_address, 2: "192.0.2.2"}
    )

    findings = diagnose_stock_arbitrator(cluster)

    assert get_problem_ids(findings) == ["arbitrator-on-its-node", "stock-arbitrator"]


def test_findings_use_node_names():
    degraded = build_degraded_cluster(names=build_node_names("pve1", "pve2"))
    messages = {finding.what for finding in diagnose_arbitrator(clusters=(degraded,))}
    assert "pve2 is offline; pve1 keeps running" in messages


def test_healthy_hosts_have_no_findings():
    findings = diagnose(make_node_facts(), second_node(), arbitrators=(make_arbitrator_facts(),))

    assert get_problem_ids(findings) == []
    assert worst_severity(findings) == Severity.OK
    assert {finding.kind.id for finding in findings} == {
        "arbitrator-answers",
        "arbitrator-reached",
        "device-votes",
    }


def test_finding_ids_match_enum_names():
    for kind in FindingKind:
        assert kind.id == kind.name.lower().replace("_", "-")


def test_findings_are_sorted_by_severity():
    findings = diagnose(
        make_node_facts(daemon=None, clock_synchronized=False),
        arbitrators=(
            make_arbitrator_facts(control_state=ControlSocketState.NOT_RUNNING, status={}),
        ),
    )
    levels = [finding.kind.level for finding in findings]

    assert levels == sorted(levels, reverse=True)
    assert worst_severity(findings) is levels[0] is Severity.FAILURE


@pytest.mark.parametrize(
    ("days", "kind"), [(-1, "certificate-ended"), (0, "certificate-ended"), (2, "certificate-ends")]
)
def test_expiry_finding_uses_remedy_of_warning(days, kind):
    expires_at = NOW + timedelta(days=days)
    warning = describe_expiry("ca.crt", "authority", expires_at, "move it away", NOW).as_json()
    running = make_arbitrator_facts(status={**STATUS, "certificates": {"warnings": [warning]}})
    stopped = make_arbitrator_facts(
        control_state=ControlSocketState.NOT_RUNNING,
        status={},
        certificate_problems=tuple(parse_certificate_warnings([warning])),
    )
    for host in (running, stopped):
        assert get_only_finding(diagnose(arbitrators=(host,)), kind).remedy == ("# move it away",)

    cluster_warning = CertificateWarning("it expires", "", "office", warning["until"]).as_json()
    problem_ids = arbitrator_problem_ids(
        status={**STATUS, "certificates": {"warnings": [cluster_warning]}}
    )
    assert problem_ids == ["certificate-ends"]


def test_container_remedies_run_on_the_host(monkeypatch):
    """In a container, the arbitrator is process 1 and its user may not run chown."""
    monkeypatch.setenv("container", "oci")
    monkeypatch.setattr("socket.gethostname", lambda: "4f66ad9a0b2e")
    monkeypatch.setattr("thirdvote.common.system.mounts.find_container_id", lambda: None)
    root_owned_file = file_facts("/srv/tv/lock", 0o600, owner_uid=0)
    local = make_arbitrator_facts(
        data_dir="/srv/tv",
        control_state=ControlSocketState.UNRESPONSIVE,
        status={},
        lock_owner_pid=1,
        owner_uid=5403,
        units=(),
        files=(root_owned_file,),
    )

    remedies = {finding.kind: finding.remedy for finding in diagnose(arbitrators=(local,))}
    chown = "docker exec --user 0 --privileged -it 4f66ad9a0b2e chown -R 5403 /srv/tv"
    caution, restart = remedies[FindingKind.ARBITRATOR_HANGS]
    assert caution.startswith("# if a node runs alone and still has quorum")
    assert restart == "docker restart 4f66ad9a0b2e"
    assert remedies[FindingKind.DATA_OF_ANOTHER_USER] == (chown,)

    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
    finding = get_only_finding(diagnose(arbitrators=(local,)), "data-of-another-user")
    (remedy,) = finding.remedy
    assert remedy.startswith("# set `fsGroup` for the pod")


@pytest.mark.parametrize("still_runs", [True, False], ids=["lost its files", "stopped"])
def test_only_running_container_gets_restart_caution(monkeypatch, still_runs):
    monkeypatch.setattr(deployment, "is_arbitrator_container", lambda: still_runs)

    findings = diagnose_arbitrator(
        control_state=ControlSocketState.NOT_RUNNING, status={}, units=(), file_system=None
    )

    for finding_id in ("arbitrator-not-running", "data-missing"):
        first_step = get_only_finding(findings, finding_id).remedy[0]
        assert ("runs alone" in first_step) is still_runs


def test_corrupt_ledger_must_be_moved_by_hand():
    """A restart never does this, because it would silently forget the holders."""
    local = make_arbitrator_facts(
        data_dir="/srv/tv",
        control_state=ControlSocketState.NOT_RUNNING,
        status={},
        clusters=(),
        ledger_problem="malformed",
    )

    ledger_finding = get_only_finding(diagnose(arbitrators=(local,)), "ledger-damaged")

    assert ledger_finding.remedy == ("mv /srv/tv/ledger.db /srv/tv/ledger.db.broken",)


@pytest.mark.parametrize(
    ("changes", "expected_ids"),
    [
        (
            {"control_state": ControlSocketState.NOT_RUNNING, "status": {}, "clusters": ()},
            "arbitrator-not-running",
        ),
        (
            {
                "control_state": ControlSocketState.NOT_RUNNING,
                "status": {},
                "clusters": (),
                "file_system": None,
            },
            "arbitrator-not-running data-missing",
        ),
        ({"control_state": ControlSocketState.UNRESPONSIVE, "status": {}}, "arbitrator-hangs"),
        ({"control_state": ControlSocketState.PERMISSION_DENIED, "status": {}}, "control-closed"),
        ({"port_problem": "connection refused"}, "port-closed"),
        ({"listen_host": "127.0.0.1", "clusters": ()}, "listens-locally no-cluster-connected"),
        ({"listen_host": "127.0.0.1"}, ""),  # Nodes connect through a local proxy.
        ({"listen_host": "192.0.2.20"}, ""),
        (
            {"file_system": file_system(is_read_only=True)},
            "data-read-only",
        ),
        (
            {"file_system": file_system(free_bytes=9 * MIB)},
            "data-full",
        ),
        (
            {"file_system": file_system(free_bytes=199 * MIB)},
            "data-nearly-full",
        ),
        (
            {
                "file_system": file_system(free_bytes=9 * MIB),
                "status": status_with_group(HEALTHY_GROUP),
            },
            "data-nearly-full arbitrator-addresses-differ",
        ),
        (
            {"file_system": file_system(kind="tmpfs")},
            "data-in-memory",
        ),
        ({"unstable_inodes": "fuse.mergerfs"}, "data-inodes-unstable"),
        ({"ledger_problem": "malformed"}, "ledger-damaged"),
        (
            {
                "certificate_problems": (
                    ArbitratorProblem(FindingKind.CERTIFICATES_UNUSABLE, "damaged"),
                )
            },
            "certificates-unusable",
        ),
        (
            {"is_stock": True, "status": {"tls": "on", "client_certificate": True}},
            "stock-arbitrator tls-not-required",
        ),
        ({"clusters": ()}, "no-cluster-connected"),
        ({"clusters": (build_degraded_cluster(),)}, "node-not-connected"),
        ({"clusters": (build_split_cluster(),)}, "node-without-vote"),
        (
            {"clusters": (build_cluster(build_node(1, [1], has_vote=False), waiting="for x"),)},
            "vote-waits",
        ),
        (
            {"clusters": (build_cluster(build_node(1, round_trip_s=0.8), build_node(2)),)},
            "path-slow",
        ),
        ({"clusters": (build_cluster(bounds=replace(BOUNDS, overlap_s=3.2)),)}, "overlap-possible"),
        (
            {"clusters": (build_cluster(bounds=replace(BOUNDS, overlap_s=None)),)},
            "overlap-possible",
        ),
        ({"clusters": (build_proxied_cluster(),)}, "nodes-behind-proxy"),
        (
            {
                "clusters": (
                    build_cluster(build_node(1, address="::ffff:192.0.2.20:40001"), build_node(2)),
                )
            },
            "arbitrator-on-its-node",
        ),
        ({"clusters": (build_cluster(LOOPBACK_NODE, build_node(2)),)}, "arbitrator-on-its-node"),
        # Both nodes connect through a tunnel.
        ({"clusters": (build_cluster(LOOPBACK_NODE, replace(LOOPBACK_NODE, node=2)),)}, ""),
        # One node connects through a tunnel, and the other is offline.
        ({"clusters": (LOOPBACK_SURVIVOR,)}, "node-not-connected"),
        ({"clusters": (build_cluster(LOOPBACK_NODE, build_node(2)),), "may_be_node": False}, ""),
        ({"clusters": (build_cluster(LOOPBACK_NODE, build_node(2), direct=False),)}, ""),
        ({"clusters": (build_cluster(LOOPBACK_NODE, build_node(2), dependencies=()),)}, ""),
        (
            {"clusters": (build_cluster(dependencies=(Dependency("arbitrator"),)),)},
            "arbitrator-on-its-node",
        ),
        (
            {"clusters": (build_cluster(dependencies=(Dependency("name-server"),)),)},
            "arbitrator-by-name",
        ),
    ],
)
def test_arbitrator_findings(changes, expected_ids):
    assert arbitrator_problem_ids(**changes) == expected_ids.split()


@pytest.mark.parametrize(
    ("changes", "expected_ids"),
    [
        ({"version": "0.0.9"}, "version-old"),
        ({"tls": "on"}, "tls-not-required"),
        ({"client_certificate": False}, "tls-not-required"),
        ({"test_algorithm": True}, "test-algorithm"),
        ({"connections": 15_000}, "connections-nearly-used"),
        ({"connections_max": 100}, "open-files-few"),
        (
            {"ledger": {**STATUS["ledger"], "state": "failing", "problem": "no room"}},
            "ledger-failing",
        ),
        ({"ledger": {**STATUS["ledger"], "past_complete": False}}, "ledger-incomplete"),
        ({"ledger": {**STATUS["ledger"], "past_complete": False}, "uptime_s": 3_600.0}, ""),
        ({"history": {"problem": "no room"}}, "history-failing"),
        ({"enrolment": {"pid": None, "always": False}}, "enrolment-not-running"),
        ({"enrolment": {"pid": None, "idle": True, "always": False}}, ""),
        ({"enrolment": {"pid": 1, "always": True}}, "enrolment-always-open"),
        ({"enrolment": None}, ""),
        ({"dashboard": {"pid": None}}, "dashboard-not-running"),
        (
            {"refused": [{"address": "192.0.2.9", "text": "its certificate is revoked"}]},
            "node-refused",
        ),
        (
            {
                "strangers": {
                    "latest": {
                        "address": "192.0.2.9",
                        "text": "it trusts another one",
                        "why": "server-not-trusted",
                    }
                }
            },
            "node-refused",
        ),
        (
            {
                "strangers": {
                    "latest": {
                        "address": "192.0.2.9",
                        "text": "a port scan",
                        "why": "no-certificate",
                    }
                }
            },
            "",
        ),
    ],
)
def test_arbitrator_status_findings(changes, expected_ids):
    assert arbitrator_problem_ids(status={**STATUS, **changes}) == expected_ids.split()


@pytest.mark.parametrize(
    ("changes", "fix"),
    [
        pytest.param(
            {"units": (SystemdUnit("thirdvote", is_active=False, is_enabled=True),)},
            ("systemctl", "start", "thirdvote"),
            id="enabled",
        ),
        pytest.param(
            {"units": (SystemdUnit("thirdvote", is_active=False, is_enabled=False),)},
            (),
            id="disabled",
        ),
        pytest.param(
            {
                "units": (SystemdUnit("thirdvote", is_active=False, is_enabled=True),),
                "port_listener": "corosync-qnetd",
            },
            (),
            id="port in use",
        ),
        pytest.param(
            {
                "units": (
                    SystemdUnit("thirdvote", is_active=False, is_enabled=True, has_failed=True),
                )
            },
            (),
            id="failed",
        ),
    ],
)
def test_fix_starts_only_enabled_unit_with_free_port(changes, fix):
    stopped = make_arbitrator_facts(
        control_state=ControlSocketState.NOT_RUNNING, status={}, **changes
    )
    assert get_only_finding(diagnose(arbitrators=(stopped,)), "arbitrator-not-running").fix == fix


@pytest.mark.parametrize(
    ("ledger", "impact"),
    [
        ("sqlite", "no cluster has its vote"),
        ("etcd://a/main", "it cannot take over from another arbitrator"),
    ],
)
def test_impact_of_stopped_arbitrator_depends_on_group(ledger, impact):
    stopped = make_arbitrator_facts(
        control_state=ControlSocketState.NOT_RUNNING, status={}, settings=Settings(ledger=ledger)
    )
    findings = diagnose(arbitrators=(stopped,))
    finding = get_only_finding(findings, "arbitrator-not-running")

    assert finding.what == f"the arbitrator is not running, so {impact}"


@pytest.mark.parametrize(
    ("has_ssh", "command"), [(True, "thirdvote doctor NODE"), (False, "corosync-qdevice-tool -s")]
)
def test_remedy_suggests_remote_doctor_only_with_ssh(has_ssh, command):
    findings = diagnose_arbitrator(has_ssh=has_ssh, clusters=())
    assert get_only_finding(findings, "no-cluster-connected").remedy[0].startswith(command)


@pytest.mark.parametrize(
    ("addresses", "evidence"),
    [
        ((), "nodes need port 5403"),
        (
            ("192.0.2.20", "172.17.0.1"),
            "nodes need port 5403 at an address of this host: 192.0.2.20 or 172.17.0.1",
        ),
    ],
)
def test_evidence_lists_addresses_for_nodes(addresses, evidence):
    findings = diagnose_arbitrator(addresses=addresses, clusters=())
    assert get_only_finding(findings, "no-cluster-connected").evidence == evidence


def diagnose_files(*files, is_stock=False):
    """Return only the findings that these files cause."""
    findings = diagnose_arbitrator(is_stock=is_stock, files=files)
    baseline = diagnose_arbitrator(is_stock=is_stock, files=())
    return [finding for finding in findings if finding not in baseline]


def file_facts(path, mode, *, owner_uid=0, is_directory=False, is_secret=False):
    return FileFacts(
        path, mode=mode, owner_uid=owner_uid, is_directory=is_directory, is_secret=is_secret
    )


def test_no_chmod_fix_inside_shared_directory():
    shared_directory = file_facts("/tmp", 0o1777, is_directory=True)

    (finding,) = diagnose_files(shared_directory, file_facts("/tmp/of-others", 0o666))

    assert finding.kind == FindingKind.DATA_OPEN
    assert finding.fix == NO_FIX


@pytest.mark.parametrize(
    ("is_stock", "file"),
    [
        pytest.param(False, file_facts("d", 0o755, is_directory=True), id="readable directory"),
        pytest.param(False, file_facts("d", 0o1700, is_directory=True), id="sticky directory"),
        pytest.param(False, file_facts("qnetd.sock", 0o770), id="socket"),
        pytest.param(
            True, file_facts("nssdb", 0o770, is_directory=True, is_secret=True), id="nssdb"
        ),
    ],
)
def test_safe_permissions_have_no_finding(is_stock, file):
    assert diagnose_files(file, is_stock=is_stock) == []


@pytest.mark.parametrize(
    ("is_stock", "file", "safe_mode"),
    [
        pytest.param(False, file_facts("ca.key", 0o644, is_secret=True), "600", id="key"),
        pytest.param(False, file_facts("d", 0o777, is_directory=True), "755", id="directory"),
        pytest.param(
            True, file_facts("nssdb", 0o775, is_directory=True, is_secret=True), "770", id="nssdb"
        ),
    ],
)
def test_fix_restricts_loose_permissions(is_stock, file, safe_mode):
    (finding,) = diagnose_files(file, is_stock=is_stock)

    assert finding.fix == ("chmod", safe_mode, file.path)


def test_file_of_another_user_has_no_automatic_fix():
    (finding,) = diagnose_files(file_facts("ledger.db", 0o600, owner_uid=1000))

    assert finding.fix == NO_FIX


@pytest.mark.parametrize(
    ("line", "ending"),
    [
        ("", "the others have no quorum"),
        ("  two_node: 1\n", "When they lose contact, both keep running"),
    ],
)
def test_no_device_finding_explains_risk(line, ending):
    text = NO_DEVICE_CONF.replace("  provider", f"{line}  provider")

    finding = get_only_finding(diagnose_node(conf_text=text), "no-device")

    assert finding.what.endswith(ending)


@pytest.mark.parametrize(
    ("text", "expected_ids"),
    [
        pytest.param(None, "conf-unreadable", id="missing"),
        pytest.param(CONF.replace("quorum {", "quorum"), "conf-unreadable", id="syntax error"),
        pytest.param(
            CONF.replace("corosync_votequorum", "x"), "conf-unreadable", id="other provider"
        ),
        pytest.param(NEWER_CONF, "conf-not-in-force", id="newer version"),
        pytest.param(NO_DEVICE_CONF, "conf-not-in-force no-device", id="no device"),
        pytest.param(
            CONF.replace("  provider", "  two_node: 1\n  provider"),
            "device-excluded",
            id="two_node",
        ),
        pytest.param(
            CONF.replace("  provider", "  auto_tie_breaker: 1\n  provider"),
            "device-excluded",
            id="auto_tie_breaker",
        ),
        pytest.param(
            CONF.replace("tls: on", "tls: on\n      connect_timeout: 10"),
            "device-section-invalid",
            id="invalid device key",
        ),
        pytest.param(CONF.replace("tls: on", "tls: off"), "device-tls-off", id="TLS off"),
        pytest.param(
            CONF.replace("nodeid: 2", "nodeid: 2\n    quorum_votes: 2"),
            "votes-unequal expected-votes-wrong",
            id="unequal votes",
        ),
        pytest.param(
            THREE_NODE_CONF, "odd-nodes expected-votes-wrong nodes-missing", id="three nodes"
        ),
        pytest.param(
            CONF.replace("  provider", "  expected_votes: 3\n  provider"),
            "",
            id="right expected_votes",
        ),
        pytest.param(
            CONF.replace("  provider", "  expected_votes: 2\n  provider"),
            "expected-votes-wrong",
            id="wrong expected_votes",
        ),
        pytest.param(DEFAULT_TIMEOUT_CONF, "hand-over-slow", id="default timeout"),
        pytest.param(
            CONF.replace("timeout: 2500", "timeout: 5000"),
            "device-settings-old",
            id="changed timeout",
        ),
        pytest.param(LONG_SYNC_TIMEOUT_CONF, "arbitrator-to-be-told", id="long sync_timeout"),
        pytest.param(LONG_SYNC_TIMEOUT_CONF.replace("40000", "20000"), "", id="short sync_timeout"),
    ],
)
def test_corosync_conf_findings(text, expected_ids):
    assert node_problem_ids(conf_text=text) == expected_ids.split()


def test_corosync_2_conf_is_not_checked():
    problem_ids = node_problem_ids(
        conf_text="of version 2", version_problem="Corosync 2.4.5 runs there"
    )
    assert problem_ids == ["corosync-old"]


def test_remedy_mentions_config_version_only_if_set():
    versioned = CONF.replace("tls: on", "tls: maybe")
    unversioned = versioned.replace("config_version: 5", "")
    edit = "# correct it in /etc/corosync/corosync.conf on all nodes"

    finding = get_only_finding(diagnose_node(conf_text=versioned), "device-section-invalid")
    assert finding.remedy[0] == f"{edit}, raise config_version, then:"

    finding = get_only_finding(diagnose_node(conf_text=unversioned), "device-section-invalid")
    assert finding.remedy[0] == f"{edit}, then:"


def test_node_without_tls_is_told_to_reconnect():
    """With `tls: on` alone, the daemon exits if it has no certificates."""
    probe = ProbeResult(ProbeStage.PREINIT, server_tls="required")
    findings = diagnose_node(probe=probe, **with_conf("tls: on", "tls: off"))

    caution, reconnect = get_only_finding(findings, "device-tls-off").remedy
    assert "while all nodes are up" in caution
    assert reconnect.startswith("thirdvote enroll open --replace")
    assert get_only_finding(findings, "tls-differs").remedy == (reconnect,)


@pytest.mark.parametrize(
    ("tls", "option"), [("required", "--client-cert on"), ("on", "--tls required")]
)
def test_requiring_certificates_names_the_right_setting(tls, option):
    findings = diagnose_arbitrator(status={**STATUS, "tls": tls, "client_certificate": False})

    caution, change = get_only_finding(findings, "tls-not-required").remedy
    assert "while all nodes are up" in caution
    assert change.endswith(option)


def test_removing_auto_tie_breaker_needs_cluster_stop():
    def get_step_after_edit(key):
        findings = diagnose_node(**with_conf("  provider", f"  {key}: 1\n  provider"))
        _edit, next_step, *_ = get_only_finding(findings, "device-excluded").remedy
        return next_step

    assert "stop the whole cluster" in get_step_after_edit("auto_tie_breaker")
    assert get_step_after_edit("two_node") == "corosync-cfgtool -R"


def test_dead_link_to_a_member_is_reported():
    finding = get_only_finding(diagnose_node(unreachable_by_link={1: (2,)}), "link-down")

    assert "link 1" in finding.what
    assert "n2" in finding.what


def test_links_to_a_missing_node_are_not_reported():
    findings = diagnose_node(
        quorum=make_quorum_status("A,V,NMW"), unreachable_by_link={0: (2,), 1: (2,)}
    )

    assert "link-down" not in {finding.kind.id for finding in findings}


def test_remedies_name_the_daemon_in_use():
    """Starting corosync-qdevice would stop thirdvote-node."""
    findings = diagnose_node(
        units=(SystemdUnit("thirdvote-node", is_active=True, is_enabled=True),),
        quorum=make_quorum_status("A,V,NMW", "NR"),
        conf_text=make_node_facts().conf_text.replace("ffsplit", "unknown"),
        probe=ProbeResult(ProbeStage.PREINIT),
    )
    steps = [step for finding in findings for step in finding.remedy if "systemctl" in step]

    assert len(steps) >= 3
    assert all("thirdvote-node" in step for step in steps), steps


def test_loopback_address_explains_missing_nodes():
    """Debian's installer maps the host name to 127.0.1.1."""
    findings = diagnose_node(quorum=make_quorum_status("A,V,NMW"), loopback_address="127.0.1.1")
    finding = get_only_finding(findings, "nodes-missing")

    assert "corosync uses its address 127.0.1.1" in finding.what
    assert "/etc/hosts" in finding.remedy[0]


@pytest.mark.parametrize(("second_votes", "subject"), [(1, "n1 has"), (2, "n1, n2 have")])
def test_unequal_votes_finding_names_nodes(second_votes, subject):
    text = CONF.replace("nodeid: 1", "nodeid: 1\n    quorum_votes: 2").replace(
        "nodeid: 2", f"nodeid: 2\n    quorum_votes: {second_votes}"
    )
    findings = diagnose_node(conf_text=text)
    finding = get_only_finding(findings, "votes-unequal")

    assert f"but {subject} another number" in finding.what


def test_unreadable_conf_is_not_called_missing():
    findings = diagnose_node(conf_text=None, conf_problem="cat: I/O error")
    finding = get_only_finding(findings, "conf-unreadable")
    assert (finding.what, finding.evidence) == ("corosync.conf cannot be read", "cat: I/O error")


def test_conf_error_is_reported_verbatim():
    problem = "Corosync does not start with corosync.conf, line 20: Value of key"
    assert get_only_finding(diagnose_node(conf_problem=problem), "conf-unreadable").what == problem


@pytest.mark.parametrize(
    ("text", "is_default"),
    [
        (CONF[: CONF.index("  device")] + "}\n", False),
        (
            CONF[: CONF.index("  node {\n    name: n2")]
            + "}\nquorum {\n  provider: corosync_votequorum\n}\n",
            True,
        ),
        ("a damaged file", False),
    ],
    ids=["two nodes", "one node", "corrupt"],
)
def test_default_conf_is_detected_without_corosync(text, is_default):
    """A host whose file lists two nodes is a cluster node, even while Corosync is stopped."""
    assert check_node.has_default_conf(make_node_facts(conf_text=text, quorum=None)) == is_default


def test_lease_suppresses_slow_handover_finding():
    assert node_problem_ids(conf_text=DEFAULT_TIMEOUT_CONF, runtime_conf=CMAP_WITH_LEASE) == []


def test_short_timeout_is_noted_once_per_cluster():
    """A short timeout does not tolerate pauses.

    There is no note for SBD, which accepts no longer timeout, or for `thirdvote node`, whose lease
    outlasts a pause.
    """
    short = with_conf("timeout: 2500", "timeout: 1250") | {
        "daemon": replace(DEVICE, timeout_ms=1250)
    }
    findings = diagnose(make_node_facts(**short), second_node(**short))
    finding = get_only_finding(findings, "timeout-short")
    assert finding.where == "cluster office"
    assert finding.kind.level == Severity.NOTE
    assert finding.remedy == ("thirdvote tune --timeout 2500   # sets it on all nodes",)

    for_sbd = short["conf_text"].replace("timeout: 1250", "timeout: 1250\n    sync_timeout: 4000")
    assert "timeout-short" not in node_problem_ids(**short | {"conf_text": for_sbd})
    assert "timeout-short" not in node_problem_ids(**short, runtime_conf=CMAP_WITH_LEASE)


SBD = SbdConfig("n1", watchdog_s=5, conf_path="/etc/default/sbd")


def test_sbd_reset_risk_is_reported():
    findings = diagnose(make_node_facts(sbd=SBD), second_node())

    finding = get_only_finding(findings, "sbd-resets")
    assert finding.where == "n1"
    assert finding.remedy == ("thirdvote tune   # sets timeouts that SBD accepts",)
    assert "SBD_WATCHDOG_TIMEOUT in /etc/default/sbd" in finding.evidence


def test_sbd_with_disk_or_slow_watchdog_is_safe():
    assert node_problem_ids(sbd=replace(SBD, has_disk=True)) == []
    assert node_problem_ids(sbd=replace(SBD, watchdog_s=30)) == []


def test_sbd_with_short_sync_timeout_is_safe():
    short_sync_timeout = with_conf("timeout: 2500", "timeout: 2500\n    sync_timeout: 5000")

    assert "sbd-resets" not in node_problem_ids(sbd=SBD, **short_sync_timeout)


def test_cluster_rename_is_reported_before_restart():
    renamed = with_conf("cluster_name: office", "cluster_name: the branch")
    findings = diagnose_node(
        **renamed, runtime_conf={**make_node_facts().runtime_conf, "totem.cluster_name": "office"}
    )
    assert get_problem_ids(findings) == ["conf-not-in-force", "cluster-renamed"]

    finding = get_only_finding(findings, "conf-not-in-force")
    assert finding.fix == NO_FIX, "a reload does not change the name"

    finding = get_only_finding(findings, "cluster-renamed")
    assert finding.remedy[-1].startswith("thirdvote enroll open --replace   # on the arbitrator")


@pytest.mark.parametrize(
    ("key", "running", "may_refuse"),
    [
        ("nodelist.node.1.ring0_addr", "192.0.2.9", True),
        ("nodelist.node.1.ring0_addr", "192.0.2.2", False),
        ("nodelist.node.1.ring1_addr", "192.0.2.9", False),
        ("config.reload_status", "7", True),
        ("config.reload_status", "1", False),
    ],
)
def test_reload_that_may_be_refused_has_a_way_out(key, running, may_refuse):
    runtime_conf = {**make_node_facts().runtime_conf, key: running}

    findings = diagnose_node(conf_text=NEWER_CONF, runtime_conf=runtime_conf)

    remedy = get_only_finding(findings, "conf-not-in-force").remedy
    assert any("Undo the change" in step for step in remedy) is may_refuse
    assert any("suspend HA, restart Corosync on one node" in step for step in remedy) is may_refuse


@pytest.mark.parametrize(("transport", "may_refuse"), [("sctp", True), ("udp", False)])
def test_changed_link_transport_has_a_way_out(transport, may_refuse):
    interface = f"  interface {{\n    linknumber: 0\n    knet_transport: {transport}\n  }}\n"
    conf_text = NEWER_CONF.replace("totem {\n", f"totem {{\n{interface}")
    runtime_conf = {**make_node_facts().runtime_conf, "totem.interface.0.knet_transport": "udp"}

    findings = diagnose_node(conf_text=conf_text, runtime_conf=runtime_conf)

    remedy = get_only_finding(findings, "conf-not-in-force").remedy
    assert any("Undo the change" in step for step in remedy) is may_refuse


@pytest.mark.parametrize(
    ("text", "command"),
    [
        (DEFAULT_TIMEOUT_CONF, "thirdvote tune"),
        (CONF.replace("timeout: 2500", "timeout: 10000"), "thirdvote tune --timeout 2500"),
    ],
    ids=["default", "chosen"],
)
def test_remedy_for_a_long_timeout_shortens_it(text, command):
    finding = get_only_finding(diagnose(make_node_facts(conf_text=text)), "hand-over-slow")
    assert finding.remedy[0] == f"{command}   # sets it on all nodes"


def test_identical_conf_is_checked_once():
    findings = diagnose(
        make_node_facts(conf_text=DEFAULT_TIMEOUT_CONF), second_node(conf_text=DEFAULT_TIMEOUT_CONF)
    )
    assert get_problem_ids(findings) == ["hand-over-slow"]


def reload_fixes(*nodes, **changes):
    """Return the fixes offered for a corosync.conf that is not loaded yet."""
    return {
        finding.fix
        for finding in diagnose(*nodes, **changes)
        if finding.kind is FindingKind.CONF_NOT_IN_FORCE
    }


def test_reload_is_offered_for_newer_conf():
    fixes = reload_fixes(make_node_facts(conf_text=NEWER_CONF), second_node(conf_text=NEWER_CONF))

    assert fixes == {("corosync-cfgtool", "-R")}


@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param("votes: 1", "votes: 2", id="votes"),
        pytest.param("  provider", "  expected_votes: 5\n  provider", id="expected votes"),
        pytest.param("nodeid: 2", "nodeid: 3", id="node ID"),
        pytest.param("nodeid: 2", "nodeid: 2\n    quorum_votes: 2", id="votes of one node"),
    ],
)
def test_no_reload_if_nodes_or_votes_would_change(old, new):
    text = NEWER_CONF.replace(old, new)

    fixes = reload_fixes(make_node_facts(conf_text=text), second_node(conf_text=text))

    assert fixes == {NO_FIX}


def test_no_reload_unless_all_nodes_are_ready():
    """Every node must have been examined, be quorate and have the new file."""
    updated = make_node_facts(conf_text=NEWER_CONF)
    assert reload_fixes(updated) == {NO_FIX}
    assert reload_fixes(updated, second_node()) == {NO_FIX}

    fixes = reload_fixes(
        updated, second_node(conf_text=NEWER_CONF), unreachable_nodes={"n3": UserError("", "")}
    )
    assert fixes == {NO_FIX}

    inquorate = replace(updated, quorum=make_quorum_status("A,V,NMW", "A,V,NMW", quorate=False))
    assert reload_fixes(inquorate, second_node(conf_text=NEWER_CONF)) == {NO_FIX}


@pytest.mark.parametrize(
    ("changes", "expected_ids"),
    [
        ({"missing_programs": ("certutil",)}, "program-missing"),
        ({"quorum": None, "quorum_problem": "Cannot initialize"}, "corosync-not-running"),
        ({"quorum": None, "quorum_hangs": True}, "corosync-hangs"),
        ({"quorum": None, "missing_programs": ("corosync-quorumtool",)}, "program-missing"),
        ({"quorum": make_quorum_status("A,V,NMW", "A,V,NMW", quorate=False)}, "not-quorate"),
        ({"quorum": make_quorum_status("A,V,NMW")}, "nodes-missing"),
        ({"quorum": make_quorum_status("A,V,NMW", "NR")}, "device-not-running"),
        ({"quorum": make_quorum_status("A,V,NMW", "NA,V,NMW")}, "device-hangs"),
        ({"quorum": make_quorum_status("A,V,NMW", "A,NV,NMW")}, "vote-refused"),
        ({"quorum": make_quorum_status("NR", "A,V,NMW")}, "device-not-running"),
        ({"quorum": make_quorum_status("NA,NV,NMW", "A,V,NMW")}, "device-hangs"),
        ({"daemon": None}, "device-not-running"),
        ({"daemon": None, "daemon_hangs": True}, "device-hangs"),
        ({"daemon": replace(DEVICE, is_casting=False)}, "vote-refused"),
        ({"daemon": replace(DEVICE, is_casting=None)}, "device-waits"),
        ({"daemon": replace(DEVICE, state="Connecting", is_casting=False)}, "device-not-connected"),
        (
            {"daemon": replace(DEVICE, state="Connect failed", is_casting=True)},
            "device-casts-alone",
        ),
        ({"daemon": replace(DEVICE, heuristics="Fail")}, "heuristics-fail"),
        ({"daemon": replace(DEVICE, qnetd_host="192.0.2.9:5403")}, "device-settings-old"),
        ({"clock_synchronized": False}, "clock-not-synchronized"),
    ],
)
def test_node_findings(changes, expected_ids):
    assert node_problem_ids(**changes) == expected_ids.split()


def test_deliberately_lone_node_gets_only_the_way_back():
    """This also covers the other node, which is powered off."""
    lone_node = make_node_facts(
        quorum=LONE_NODE_QUORUM,
        daemon=None,
        runtime_conf={"quorum.expected_votes": "1"},
        database=None,
        clock_synchronized=False,
    )
    (finding,) = diagnose(lone_node, unreachable_nodes={"n2": UserError("no route", "copy a key")})

    assert "runs alone on purpose" in finding.what
    assert finding.remedy == ("# to end this, follow 'Return to two nodes' in the manual",)
    assert not finding.fix


@pytest.mark.parametrize(
    ("daemon", "remedy"), [(DEVICE, "start it while"), (None, "Return to two nodes")]
)
def test_forced_node_invites_arbitrator_only_with_a_daemon(daemon, remedy):
    members = {1: replace(LONE_NODE_QUORUM.members[1], votes=2)}
    quorum = replace(LONE_NODE_QUORUM, expected_votes=3, total_votes=2, quorum=2, members=members)

    (finding,) = diagnose(make_node_facts(quorum=quorum, daemon=daemon))

    assert "runs alone on purpose" in finding.what
    assert remedy in finding.remedy[0]


@pytest.mark.parametrize(
    ("flags", "expected_ids"),
    [
        ("A,V,NMW", ""),
        ("A,NV,NMW", "vote-refused"),
        ("NA,NV,NMW", "device-hangs"),
        ("NR", "device-not-running"),
    ],
)
def test_thirdvote_node_needs_no_stock_package(flags, expected_ids):
    without_stock = {
        "units": (COROSYNC_UNIT, SystemdUnit("thirdvote-node", is_active=True, is_enabled=True)),
        "missing_programs": ("corosync-qdevice", "certutil"),
    }
    problem_ids = node_problem_ids(
        **without_stock,
        daemon=None,
        is_daemon_tool_missing=True,
        quorum=make_quorum_status(flags, "A,V,NMW"),
    )

    assert problem_ids == expected_ids.split()


@pytest.mark.parametrize(
    ("unit", "kind", "fix"),
    [
        pytest.param(
            SystemdUnit("corosync-qdevice", is_active=True, is_enabled=False),
            "unit-not-enabled",
            ("systemctl", "enable", "corosync-qdevice"),
            id="daemon disabled",
        ),
        pytest.param(
            SystemdUnit("corosync", is_active=True, is_enabled=False),
            "unit-not-enabled",
            (),
            id="corosync disabled",
        ),
        pytest.param(
            SystemdUnit("corosync-qdevice", is_active=False, is_enabled=True),
            "device-not-running",
            ("systemctl", "start", "corosync-qdevice"),
            id="daemon stopped",
        ),
        pytest.param(
            SystemdUnit("corosync-qdevice", is_active=False, is_enabled=False),
            "device-not-running",
            (),
            id="daemon stopped and disabled",
        ),
    ],
)
def test_fix_enables_and_starts_only_the_daemon(unit, kind, fix):
    findings = diagnose_node(units=(unit,), daemon=DEVICE if unit.is_active else None)
    finding = get_only_finding(findings, kind)

    assert finding.fix == fix


@pytest.mark.parametrize(
    ("keys", "evidence"),
    [
        ("", "totem.crypto_cipher: none, totem.crypto_hash: none"),
        (
            "  secauth: on\n  crypto_cipher: none\n",
            "totem.crypto_cipher: none, totem.crypto_hash: sha256",
        ),
        ("  crypto_cipher: aes256\n  crypto_hash: sha256\n", ""),
        ("  transport: udpu\n", "totem.transport: udpu"),
    ],
)
def test_unencrypted_cluster_is_reported(keys, evidence):
    text = CONF.replace("  secauth: on\n", keys)
    findings = [
        finding
        for finding in diagnose(make_node_facts(conf_text=text), second_node(conf_text=text))
        if finding.kind is FindingKind.NOT_ENCRYPTED
    ]

    expected = [evidence] if evidence else []  # An identical file is reported only once.
    assert [finding.evidence for finding in findings] == expected


@pytest.mark.parametrize("transport", ["knet", "udp", "udpu"])
def test_advice_for_encryption_names_cipher_and_hash(transport):
    findings = diagnose_node(conf_text=CONF.replace("secauth: on", f"transport: {transport}"))
    remedy = " ".join(get_only_finding(findings, "not-encrypted").remedy)

    assert "totem.crypto_cipher: aes256" in remedy
    assert "totem.crypto_hash: sha256" in remedy


def test_new_transport_is_applied_with_ha_suspended():
    running = {**make_node_facts().runtime_conf, "totem.transport": "udpu"}
    old_text = CONF.replace("secauth: on", "transport: udpu")
    new_text = CONF.replace("secauth: on", "transport: knet\n  secauth: on")
    before_edit = diagnose_node(conf_text=old_text, runtime_conf=running)
    after_edit = diagnose_node(conf_text=new_text, runtime_conf=running)
    create_key, edit, *restart_steps = get_only_finding(before_edit, "not-encrypted").remedy

    assert create_key.startswith("test -e /etc/corosync/authkey || ")
    assert "set totem.transport: knet" in edit
    assert any("suspend HA" in step for step in restart_steps)
    assert list(get_only_finding(after_edit, "conf-not-in-force").remedy) == restart_steps


@pytest.mark.parametrize(("key", "can_split"), [("ip_version", True), ("cluster_name", False)])
def test_only_a_restart_that_splits_suspends_ha(key, can_split):
    running = {**make_node_facts().runtime_conf, f"totem.{key}": "ipv4"}
    text = CONF.replace("secauth: on", "ip_version: ipv6\n  secauth: on")
    findings = diagnose_node(conf_text=text, runtime_conf=running)
    remedy = " ".join(get_only_finding(findings, "conf-not-in-force").remedy)

    assert ("suspend HA" in remedy) == can_split
    assert ("continue only if `corosync -t` accepts" in remedy) == can_split
    assert "Pacemaker" in remedy


@pytest.mark.parametrize(
    ("running", "other"),
    [("corosync-qdevice", "thirdvote-node"), ("thirdvote-node", "corosync-qdevice")],
)
def test_second_enabled_daemon_has_no_automatic_fix(running, other):
    findings = diagnose_node(
        units=(
            COROSYNC_UNIT,
            SystemdUnit(running, is_active=True, is_enabled=True),
            SystemdUnit(other, is_active=False, is_enabled=True),
        )
    )
    finding = get_only_finding(findings, "two-daemons-enabled")

    assert finding.remedy == (f"systemctl disable {other}",)
    assert finding.fix == NO_FIX


def test_stopped_daemon_shows_the_error_and_the_log():
    findings = diagnose_node(daemon=None, daemon_problem="no socket", daemon_log="bad option")
    assert get_only_finding(findings, "device-not-running").evidence.endswith("socket; bad option")


def test_own_report_overrides_view_of_peer():
    first = make_node_facts(quorum=make_quorum_status("A,V,NMW", "NR"))
    assert get_only_finding(diagnose(first), "device-not-running").where == "n2, as n1 sees it"

    both = diagnose(
        first, second_node(quorum=make_quorum_status("A,V,NMW", "NR", own=2), daemon=None)
    )
    assert get_only_finding(both, "device-not-running").where == "n2"


@pytest.mark.parametrize(
    ("changes", "expected_ids"),
    [
        ({"mode": 0o775}, "node-database-open"),
        ({"problem": "damaged", "hint": "restore it"}, "node-database-unreadable"),
        ({"authorities": ()}, "node-authority-missing"),
        ({"certificate": None}, "node-certificate-missing"),
        ({"has_key": False}, "node-key-missing"),
        ({"has_trusted_issuer": False}, "node-certificate-of-another-authority"),
        ({"certificate": replace(CLUSTER, subject="lab")}, "node-certificate-of-another-cluster"),
        ({"certificate": replace(CLUSTER, valid_until=NOW)}, "node-certificate-ended"),
        (
            {"certificate": replace(CLUSTER, valid_from=NOW + timedelta(days=1))},
            "node-certificate-ended",
        ),
        (
            {"certificate": replace(CLUSTER, valid_until=NOW + timedelta(days=30))},
            "node-certificate-ends",
        ),
    ],
)
def test_node_certificate_findings(changes, expected_ids):
    assert node_problem_ids(database=replace(DATABASE, **changes)) == expected_ids.split()


def test_non_utf8_name_matches_escaped_subject():
    renamed = with_conf("cluster_name: office", "cluster_name: B\udcfcro")
    problem_ids = node_problem_ids(
        database=replace(DATABASE, certificate=replace(CLUSTER, subject=r"B\xfcro")), **renamed
    )

    assert problem_ids == []


def test_missing_certificates_matter_only_with_tls():
    assert node_problem_ids(database=DatabaseFacts(exists=False)) == ["node-database-missing"]

    problem_ids = node_problem_ids(
        database=DatabaseFacts(exists=False), **with_conf("tls: on", "tls: off")
    )
    assert problem_ids == ["device-tls-off"]


@pytest.mark.parametrize(
    ("database", "kind"),
    [
        (DatabaseFacts(exists=False), "node-database-missing"),
        (replace(DATABASE, certificate=None), "node-certificate-missing"),
        (replace(DATABASE, has_key=False), "node-key-missing"),
    ],
)
def test_missing_certificate_yields_one_finding(database, kind):
    """The rejection, and a daemon that cannot start without a database, are mere symptoms."""
    probe = replace(PROBE, passed=ProbeStage.TLS, problem="tlsv13 alert certificate required")
    device_changes = {} if database.exists else {"daemon": None}
    assert node_problem_ids(database=database, probe=probe, **device_changes) == [kind]


@pytest.mark.parametrize(
    ("probe", "expected_ids"),
    [
        (
            ProbeResult(ProbeStage.NOTHING, "connection refused", is_port_closed=True),
            "connection-refused",
        ),
        (ProbeResult(ProbeStage.NOTHING, "no route to host"), "connection-timed-out"),
        (ProbeResult(ProbeStage.TCP, "the answer is in another protocol"), "no-arbitrator-answers"),
        (ProbeResult(ProbeStage.PREINIT, server_tls="off"), "tls-differs"),
        (
            ProbeResult(ProbeStage.PREINIT, "no shared cipher", server_tls="on", used_tls=True),
            "tls-fails",
        ),
        (ProbeResult(ProbeStage.ALL, server_tls="off"), ""),
        (replace(PROBE, passed=ProbeStage.TLS, problem="unknown ca"), "certificate-refused"),
        (replace(PROBE, round_trip_s=0.9), "path-slow"),
        (
            replace(PROBE, server_certificate=replace(SERVER, subject="office")),
            "server-certificate-wrong",
        ),
        (
            replace(PROBE, server_certificate=replace(SERVER, valid_until=NOW)),
            "server-certificate-ended",
        ),
        (replace(PROBE, server_has_trusted_issuer=False), "another-arbitrator"),
    ],
)
def test_probe_findings(probe, expected_ids):
    assert node_problem_ids(probe=probe) == expected_ids.split()


@pytest.mark.parametrize("is_port_closed", [True, False])
def test_failed_connection_suggests_a_new_address(is_port_closed):
    (finding,) = check_connection.check(
        make_node_facts(probe=ProbeResult(ProbeStage.NOTHING, is_port_closed=is_port_closed)), NOW
    )
    assert re.search("check that .* still .* address", finding.what)


@pytest.mark.parametrize(
    ("changes", "expected_ids"),
    [
        pytest.param({}, "arbitrator-by-name", id="one address"),
        pytest.param(
            {"arbitrator_addresses": ("192.0.2.20", "192.0.2.21")}, "", id="several arbitrators"
        ),
        pytest.param(
            {
                "arbitrator_addresses": ("192.0.2.20", "192.0.2.21"),
                "fixed_first_address": "192.0.2.20",
            },
            "arbitrator-always-the-same",
            id="fixed order",
        ),
        pytest.param(
            {"arbitrator_addresses": (), "resolve_problem": "status 2", "probe": None},
            "name-unknown",
            id="lookup fails",
        ),
        pytest.param({"is_in_hosts_file": True}, "", id="in hosts file"),
    ],
)
def test_arbitrator_host_name_findings(changes, expected_ids):
    problem_ids = node_problem_ids(
        **with_conf("host: 192.0.2.20", "host: arbitrator"),
        runtime_conf={},
        daemon=replace(DEVICE, qnetd_host="arbitrator:5403"),
        **changes,
    )

    assert problem_ids == expected_ids.split()


def test_arbitrator_on_node_is_reported_once():
    dependencies = (Dependency("arbitrator", 2),)
    colocated = make_arbitrator_facts(
        clusters=(build_cluster(dependencies=dependencies, names=build_node_names("n1", "n2")),)
    )
    findings = diagnose(make_node_facts(), arbitrators=(colocated,), dependencies=dependencies)
    finding = get_only_finding(findings, "arbitrator-on-its-node")

    assert finding.what.startswith("the arbitrator runs on n2. If that node fails")


def test_unreachable_node_is_reported_with_hint():
    findings = diagnose(
        make_node_facts(), unreachable_nodes={"n2": UserError("no route", "copy a key")}
    )

    finding = get_only_finding(findings, "node-not-reached")
    assert finding.what == "this node could not be examined over ssh"
    assert finding.remedy == ("# copy a key",)


def test_unsynchronized_arbitrator_clock_is_reported():
    findings = diagnose(arbitrators=(make_arbitrator_facts(),), clock_synchronized=False)

    assert get_problem_ids(findings) == ["clock-not-synchronized"]


@pytest.mark.parametrize(("offset_s", "phrase"), [(90.0, "90 s ahead of"), (-90.0, "90 s behind")])
def test_large_clock_offset_is_reported(offset_s, phrase):
    findings = diagnose_node(clock_ahead_s=offset_s)

    assert phrase in get_only_finding(findings, "clocks-differ").what


def test_small_clock_offset_is_ignored():
    assert node_problem_ids(clock_ahead_s=9.0) == []


@pytest.mark.parametrize(
    ("changes", "expected_ids"),
    [
        pytest.param(
            with_conf(
                "totem {\n",
                "# mine\nlogging {\n  debug: on\n}\ntotem {\n  interface {\n"
                "    bindnetaddr: 192.0.2.2\n  }\n",
            ),
            "",
            id="local settings",
        ),
        pytest.param(
            with_conf("ring0_addr: 192.0.2.1\n", "ring0_addr: 192.0.2.7\n"),
            "conf-differs",
            id="node address",
        ),
        pytest.param(
            {"arbitrator_addresses": ("192.0.2.20", "192.0.2.21")},
            "names-differ",
            id="resolved addresses",
        ),
        pytest.param(
            {"database": replace(DATABASE, certificate=replace(CLUSTER, serial_number="4"))},
            "node-certificates-differ",
            id="certificate",
        ),
    ],
)
def test_differences_between_nodes_are_reported(changes, expected_ids):
    findings = diagnose(make_node_facts(), second_node(**changes))
    assert get_problem_ids(findings) == expected_ids.split()


def combined_problem_ids(node_facts=None, **changes):
    """Return the IDs of the findings for a node and for an arbitrator with these `changes`."""
    node_facts = node_facts or make_node_facts()
    findings = diagnose(node_facts, arbitrators=(make_arbitrator_facts(**changes),))
    return get_problem_ids(findings)


class TestNodeCertificatesAgainstArbitrator:
    OTHER_CA = "ff" * 32

    def test_other_ca_is_detected_without_connection(self):
        disconnected = make_node_facts(probe=ProbeResult(ProbeStage.NOTHING, "no route to host"))

        problem_ids = combined_problem_ids(
            disconnected, fingerprints=(self.OTHER_CA, SERVER.fingerprint)
        )

        assert problem_ids == ["connection-timed-out", "another-arbitrator"]

    def test_other_ca_detected_twice_is_reported_once(self):
        probed = make_node_facts(probe=replace(PROBE, server_has_trusted_issuer=False))

        problem_ids = combined_problem_ids(probed, fingerprints=(self.OTHER_CA, SERVER.fingerprint))

        assert problem_ids == ["another-arbitrator"]

    def test_additional_ca_is_accepted(self):
        fingerprints = (self.OTHER_CA, AUTHORITY.fingerprint, SERVER.fingerprint)

        assert combined_problem_ids(fingerprints=fingerprints) == []

    def test_revoked_certificate_is_reported(self):
        assert combined_problem_ids(revoked_serials=("3",)) == ["node-certificate-revoked"]


def test_arbitrator_is_identified_by_its_key():
    """Behind a tunnel or NAT, nodes use an address that the arbitrator's host does not have."""
    assert combined_problem_ids(addresses=("192.0.2.99",)) == []

    problem_ids = combined_problem_ids(fingerprints=("ee" * 32,))
    assert problem_ids == ["arbitrator-elsewhere"], "at the same address"

    disconnected = make_node_facts(probe=ProbeResult(ProbeStage.NOTHING, "no route to host"))
    problem_ids = combined_problem_ids(disconnected, addresses=("192.0.2.99",))
    assert "arbitrator-elsewhere" in problem_ids


def test_long_sync_timeout_must_be_reported():
    node_facts = make_node_facts(conf_text=LONG_SYNC_TIMEOUT_CONF)
    reported = build_cluster(times=replace(TIMES, sync_timeout_ms=40_000))

    assert combined_problem_ids(node_facts) == ["arbitrator-not-told"]
    assert combined_problem_ids(node_facts, clusters=(reported,)) == []


def test_remedy_for_long_sync_timeout_is_tune():
    """A setting would go stale when the timeouts change."""
    findings = diagnose_node(conf_text=LONG_SYNC_TIMEOUT_CONF)

    finding = get_only_finding(findings, "arbitrator-to-be-told")
    assert "a sync_timeout of 40000 ms" in finding.what
    assert finding.remedy[0].startswith("thirdvote tune   #")


def test_only_stock_daemon_needs_its_timeouts_reported():
    """`thirdvote node` reports its timeouts itself."""
    thirdvote_node = make_node_facts(conf_text=LONG_SYNC_TIMEOUT_CONF, runtime_conf=CMAP_WITH_LEASE)
    stock_node = second_node(conf_text=LONG_SYNC_TIMEOUT_CONF)

    assert get_problem_ids(diagnose(thirdvote_node)) == []
    assert get_problem_ids(diagnose(thirdvote_node, stock_node)) == ["arbitrator-to-be-told"]


def test_timeout_beyond_heartbeat_range_needs_setting():
    """The arbitrator cannot derive such a timeout from the heartbeat interval."""
    node_facts = make_node_facts(conf_text=CONF.replace("timeout: 2500", "timeout: 200000"))
    (remedy,) = get_only_finding(diagnose(node_facts), "arbitrator-to-be-told").remedy
    setting = remedy.partition("first line of the arbitrator's settings file: ")[2]
    assert tomllib.loads(setting) == {"clusters": {"office": {"timeout": 200_000}}}


@pytest.mark.parametrize(
    ("conf", "runtime_conf", "token"),
    [
        pytest.param("token: 3000", "", None, id="short timeout"),
        pytest.param("token: 10000", "", 10_650, id="default coefficient"),
        pytest.param(
            "token: 10000\n  token_coefficient: 2000", "", 12_000, id="custom coefficient"
        ),
        pytest.param("token: 10000\n  token_coefficient: 0", "", 10_000, id="zero coefficient"),
        pytest.param("token: 3000", "5650", 5_650, id="runtime value wins"),
    ],
)
def test_long_token_timeout_must_be_reported(conf, runtime_conf, token):
    """Corosync adds `token_coefficient`, by default 650 ms, for each node after the second."""
    text = THREE_NODE_CONF.replace("version: 2", f"version: 2\n  {conf}")
    findings = diagnose_node(
        conf_text=text,
        runtime_conf={**make_node_facts().runtime_conf, "runtime.config.totem.token": runtime_conf},
    )
    timeouts = [
        finding.what.partition("a token timeout of ")[2]
        for finding in findings
        if finding.kind is FindingKind.ARBITRATOR_TO_BE_TOLD
    ]

    assert timeouts == ([] if token is None else [f"{token} ms"])


def test_contradicted_timeout_report_has_findings():
    cluster = build_cluster(
        times=replace(TIMES, outdated=True, contradicting_settings=("token = 10000",))
    )
    findings = diagnose_arbitrator(clusters=(cluster,))

    assert "corosync.conf was changed" in get_only_finding(findings, "times-outdated").what
    assert "`token = 10000`" in get_only_finding(findings, "settings-contradict-cluster").what


@pytest.mark.parametrize(
    ("token", "reported", "setting", "expected_ids"),
    [
        pytest.param(10_000, 10_000, None, [], id="unchanged"),
        pytest.param(10_000, 5_000, None, ["arbitrator-not-told"], id="raised"),
        pytest.param(3_000, 1_000, None, ["arbitrator-not-told"], id="raised to 3000"),
        pytest.param(3_000, 10_000, 3_000, [], id="setting matches conf"),
        pytest.param(3_000, 10_000, 10_000, ["arbitrator-not-told"], id="setting matches report"),
    ],
)
def test_token_timeout_changed_since_report(token, reported, setting, expected_ids):
    node_facts = make_node_facts(
        conf_text=CONF.replace("version: 2", f"version: 2\n  token: {token}")
    )
    settings = Settings(clusters={ClusterName(b"office"): ClusterSettings(token_ms=setting)})
    problem_ids = combined_problem_ids(
        node_facts,
        settings=settings,
        clusters=(build_cluster(times=replace(TIMES, token_ms=reported)),),
    )

    assert problem_ids == expected_ids


@pytest.mark.parametrize(
    ("reported", "expected_ids"), [(12_000, []), (3_600, ["arbitrator-not-told"])]
)
def test_raised_consensus_must_be_reported(reported, expected_ids):
    node_facts = make_node_facts(
        conf_text=CONF.replace("version: 2", "version: 2\n  consensus: 12000")
    )
    cluster = build_cluster(times=replace(TIMES, token_ms=3_000, consensus_ms=reported))

    assert combined_problem_ids(node_facts, clusters=(cluster,)) == expected_ids


@pytest.mark.parametrize("has_timer", [False, True])
def test_node_with_timer_needs_no_tune_after_an_edit(has_timer):
    text = CONF.replace("version: 2", "version: 2\n  token: 10000")
    problem_ids = get_problem_ids(diagnose_node(conf_text=text, has_timer=has_timer))

    assert ("arbitrator-to-be-told" in problem_ids) != has_timer


@pytest.mark.parametrize("field", ["missing_guard_files", "outdated_guard_files"])
@pytest.mark.parametrize("file", [*GUARD_FILES, *UPGRADE_HOOK, *SHUTDOWN_NOTICE, *REPORT_FILES])
def test_missing_or_outdated_guard_file_is_noted(field, file):
    assert "boot-guard-files" not in get_problem_ids(diagnose_node())
    assert "boot-guard-files" in get_problem_ids(diagnose_node(**{field: (file.path,)}))


def test_outdated_guard_is_not_called_missing():
    findings = diagnose_node(outdated_guard_files=(GUARD_FILES[0].path,))

    (finding,) = (finding for finding in findings if GUARD_FILES[0].path in finding.evidence)
    assert finding.what == "a helper file is outdated, or has been changed"
    assert "tune" in finding.remedy[0]


def test_daemon_stopping_before_guests_is_noted():
    assert "stops-before-guests" in get_problem_ids(diagnose_node(stops_before_guests=True))

    thirdvote_units = (
        COROSYNC_UNIT,
        SystemdUnit("thirdvote-node", is_active=True, is_enabled=True),
    )
    findings = diagnose_node(stops_before_guests=True, units=thirdvote_units)
    assert "stops-before-guests" not in get_problem_ids(findings)


def test_group_without_shared_address_is_reported():
    problem_ids = arbitrator_problem_ids(status=status_with_group(HEALTHY_GROUP))
    assert problem_ids == ["arbitrator-addresses-differ"]


@pytest.mark.parametrize(
    ("group", "expected_ids"),
    [
        (HEALTHY_GROUP, []),
        (replace(HEALTHY_GROUP, etcd_grows=True), ["etcd-grows"]),
        (replace(HEALTHY_GROUP, outdated_settings=("handover",)), ["settings-outdated"]),
        (as_standby(), []),
        (with_third_arbitrator(), ["arbitrator-gone"]),
        (
            with_third_arbitrator(state="stands_by", name="4f66ad9a0b2f"),
            ["arbitrator-addresses-differ"],
        ),
        (replace(HEALTHY_GROUP, members=HEALTHY_GROUP.members[:1]), ["arbitrator-alone"]),
        (
            with_third_arbitrator(replace(HEALTHY_GROUP, members=HEALTHY_GROUP.members[:1])),
            ["arbitrator-gone"],
        ),
        (with_unreachable_etcd(1), ["etcd-member-silent"]),
        (with_unreachable_etcd(1, 2, has_leader=False), ["etcd-failing"]),
        (with_third_arbitrator(state="stands_by", version="0.0.9"), ["arbitrator-versions-differ"]),
        (
            with_third_arbitrator(state="stands_by", clock_s=9.0, clock_differs=True),
            ["arbitrator-clocks-differ"],
        ),
        (
            with_third_arbitrator(state="stands_by", authority="of-c"),
            ["arbitrator-certificates-differ"],
        ),
    ],
)
def test_group_findings(group, expected_ids):
    members = tuple(
        replace(member, address="arbitrators.example.com:5403") for member in group.members
    )
    findings = diagnose_arbitrator(status=status_with_group(replace(group, members=members)))

    assert get_problem_ids(findings) == expected_ids
    assert all(finding.remedy for finding in findings if finding.kind.level)


@pytest.mark.parametrize(("expected_votes", "warns"), [(1, True), (2, False), (3, False)])
def test_expected_votes_of_a_lone_boot_are_accepted(expected_votes, warns):
    quorum = replace(make_quorum_status("NA,NV,NMW"), expected_votes=expected_votes, quorate=False)
    findings = run_checks(make_observations(make_node_facts(quorum=quorum)))

    assert ("expected-votes-wrong" in get_problem_ids(findings)) is warns


@pytest.mark.parametrize(
    ("conf", "member_count", "expected_votes", "does_reload_help"),
    [
        pytest.param(THREE_NODE_CONF, 2, 3, False, id="new node has not joined"),
        pytest.param(THREE_NODE_CONF, 1, 3, False, id="lone boot"),
        pytest.param(THREE_NODE_CONF, 1, 2, True, id="lowered by hand"),
        pytest.param(THREE_NODE_CONF, 3, 3, True, id="all nodes are members"),
        pytest.param(THREE_NODE_CONF.replace("    votes: 1\n", ""), 2, 3, True, id="derived votes"),
    ],
)
def test_reload_is_advised_only_if_it_adds_votes(
    conf, member_count, expected_votes, does_reload_help
):
    quorum = replace(make_quorum_status(*["A,V,NMW"] * member_count), expected_votes=expected_votes)
    finding = get_only_finding(diagnose_node(conf_text=conf, quorum=quorum), "expected-votes-wrong")

    assert ("corosync-cfgtool -R" in finding.remedy) is does_reload_help
    assert finding.remedy[0].startswith("# start n3") is not does_reload_help


def test_new_node_needs_a_reload_without_a_new_version():
    running = make_node_facts().runtime_conf | {
        "nodelist.node.0.nodeid": "1",
        "nodelist.node.1.nodeid": "2",
    }
    assert node_problem_ids(runtime_conf=running) == []

    findings = diagnose_node(conf_text=THREE_NODE_CONF, runtime_conf=running)
    assert get_only_finding(findings, "conf-not-in-force").remedy == ("corosync-cfgtool -R",)


def with_sync_timeout(conf, sync_timeout_ms):
    return conf.replace("timeout: 2500", f"timeout: 2500\n    sync_timeout: {sync_timeout_ms}")


@pytest.mark.parametrize(
    ("first_conf", "second_conf", "has_disk", "would_fence"),
    [
        (with_sync_timeout(CONF, 20_000), with_sync_timeout(CONF, 5_000), False, True),
        (with_sync_timeout(CONF, 20_000), with_sync_timeout(CONF, 5_000), True, False),
        (with_sync_timeout(CONF, 20_000), with_sync_timeout(NEWER_CONF, 5_000), False, False),
        (NEWER_CONF, NO_DEVICE_CONF, False, True),
        (CONF, None, False, True),
    ],
    ids=["missed change", "shared disk", "newer file is safe", "new device", "missing file"],
)
def test_copy_waits_for_timeouts_that_sbd_accepts(first_conf, second_conf, has_disk, would_fence):
    findings = diagnose(
        make_node_facts(conf_text=first_conf, sbd=replace(SBD, watchdog_s=30)),
        second_node(conf_text=second_conf, sbd=replace(SBD, node="n2", has_disk=has_disk)),
    )

    remedy = get_only_finding(findings, "conf-differs" if second_conf else "conf-unreadable").remedy
    assert remedy[0].startswith("# SBD would fence n2") is would_fence


@pytest.mark.parametrize(("watchdog_s", "would_fence"), [(5, True), (30, False)])
def test_reload_waits_for_timeouts_that_sbd_accepts(watchdog_s, would_fence):
    loaded = make_node_facts().runtime_conf | {"totem.config_version": "6"}
    other_sbd = replace(SBD, node="n2", watchdog_s=watchdog_s)
    findings = diagnose(
        make_node_facts(conf_text=NEWER_CONF),
        second_node(conf_text=NEWER_CONF, runtime_conf=loaded, sbd=other_sbd),
    )

    finding = get_only_finding(findings, "conf-not-in-force")
    assert finding.remedy[0].startswith("# SBD would fence n2") is would_fence
    assert (finding.fix == NO_FIX) is would_fence


def test_sbd_remedy_without_the_vote_needs_no_tune():
    findings = diagnose_node(sbd=SBD, quorum=None)

    assert "sync_timeout: 5000" in get_only_finding(findings, "sbd-resets").remedy[0]
    assert get_only_finding(findings, "corosync-not-running").remedy[0].startswith("# SBD would")
