"""What each change does to a cluster's record, which event it causes, and what snapshots show."""

from dataclasses import replace
from random import Random

import pytest

from tests.support.samples.clusters import build_reporting_cluster
from thirdvote.arbitrator.clusters import cluster_records
from thirdvote.arbitrator.clusters.cluster_records import ClusterRecords, is_off_limit
from thirdvote.arbitrator.clusters.recorded_faults import NO_FAULTS, RecordedFaults
from thirdvote.arbitrator.clusters.reported_timeouts import parse_node_report
from thirdvote.core.model.cluster import Absent, DeadLink, OffLimit
from thirdvote.core.model.event_details import DisconnectKind, EventDetails, OperatorAction
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.node_names import SOURCE_ADMINISTRATOR, names_by_id
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.portable.reported_timeouts import ReportedTimeouts
from thirdvote.core.settings import Settings
from thirdvote.core.voting.state_machine import VotingStateMachine
from thirdvote.errors import UserError
from thirdvote.explain.rules.cluster_state import LastKnownCluster
from thirdvote.types import LogLevel

FAULTS = RecordedFaults(dead_links=(DeadLink(link=1, nodes=(1, 2), ring_id="", reported_at=0.0),))
REVOKED = Reason(ReasonCode.OTHER, parts=(Reason(ReasonCode.CERTIFICATE_REVOKED),))
TIMEOUTS = ReportedTimeouts(5_000, 2_000, 30_000, votes=((1, 1), (2, 1)))
HOSTS = ("192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4")


class FakeServer:
    """Real records and a real state machine, without connections."""

    def __init__(self):
        self.voting = VotingStateMachine(Settings())
        self.records = ClusterRecords(self, Settings())
        self.events = []
        self.emit = self.events.append

    def now(self):
        return 0.0

    def feed(self, event):
        self.voting.step(event, 0.0)

    def observe(self, kind, label, node=None, now=0.0, **details):
        address = f"192.0.2.{node}:1"
        event = LogEvent(LogLevel.INFO, kind, "", label, node, address=address)
        self.records.on_event(replace(event, details=EventDetails(**details)), now)


@pytest.fixture
def server():
    return FakeServer()


@pytest.mark.parametrize("seed", range(3))
def test_records_follow_a_simple_model(server, monkeypatch, seed):
    monkeypatch.setattr(cluster_records, "MAX_RETIRED_CLUSTERS", 2)
    monkeypatch.setattr(cluster_records, "MAX_DISMISSED_HOSTS", 3)
    random = Random(seed)
    records = server.records
    changes = []
    records.on_changed = lambda: changes.append(1)
    connected = {label: set() for label in "abc"}
    server.voting.get_cluster_size = lambda name: len(connected[name.decode()])
    addresses = {label: {} for label in connected}
    # The kind and the dismissed hosts of each retired cluster, oldest first.
    retired = {}
    marked = set()
    faulty = set()
    for _ in range(250):
        label = random.choice("abc")
        node = random.choice((1, 2))
        kind, hosts = retired.get(label, (None, []))
        before = (dict(retired), set(marked), set(faulty))
        changes.clear()
        match random.choice(("join", "revoke", "revoke", "remove", "dismiss", "mark", "fault", "")):
            case "join":
                server.observe(EventKind.JOINED, label, node)
                connected[label].add(node)
                addresses[label][node] = HOSTS[node - 1]
                retired.pop(label, None)
            case "revoke" if node in connected[label]:
                server.observe(EventKind.LEFT, label, node, reason=REVOKED)
                connected[label].remove(node)
                if not connected[label] and kind is None:
                    retired[label] = ("revoked", list(addresses[label].values()))
            case "remove":
                server.observe(EventKind.REMOVED, label)
                retired[label] = ("removed", hosts)
            case "dismiss":
                host = random.choice(HOSTS)
                records.dismiss(label, [host])
                retired[label] = (
                    kind or "removed",
                    hosts if host in hosts else [*hosts, host][-3:],
                )
            case "mark":
                records.set_may_be_off(label.encode(), 1, "root", allowed=True, for_s=60)
                marked.add(label)
            case "fault":
                records.set_faults(label, FAULTS)
                faulty.add(label)
            case "":
                records.forget(label.encode())
                marked.discard(label)
                if not connected[label]:
                    faulty.discard(label)
        retired = dict(list(retired.items())[-2:])

        assert bool(changes) == (before != (retired, marked, faulty))
        check_records(records, addresses, retired, marked, faulty)


def check_records(records, addresses, retired, marked, faulty):
    assert {saved.label for saved in records.export()} == {*retired, *marked, *faulty}
    assert set(records.list_with_off_limits()) == marked
    for label in addresses:
        kind, hosts = retired.get(label, (None, []))
        assert records.is_removed(label) == (kind == "removed")
        assert records.annotate(Absent(name=label), b"", 0.0).revoked == (kind == "revoked")
        assert {host for host in HOSTS if records.is_dismissed(label, host)} == set(hosts)
        is_expected = bool(addresses[label]) and kind != "removed"
        assert (label in records.list_expected()) == is_expected
        assert records.get(label).faults == (FAULTS if label in faulty else NO_FAULTS)


def test_restart_keeps_revocations_and_old_removals(server):
    server.observe(EventKind.LEFT, "revoked", 1, reason=REVOKED)
    restarted = FakeServer().records
    restarted.restore(*server.records.export())
    restarted.known.restore({"gone": LastKnownCluster(is_removed=True)}, 0.0)
    assert restarted.list_expected() == {"revoked"}


def test_snapshot_shows_all_facts_of_its_cluster(server):
    records = server.records
    records.known.clock = lambda: 0.0
    cluster = replace(build_reporting_cluster(), name="c", names=())
    records.set_node_names(b"c", SOURCE_ADMINISTRATOR, {3: "attic"}, "root")
    records.set_may_be_off(b"c", 3, "root", allowed=True, for_s=60)
    records.set_may_be_off(b"c", 1, "root", allowed=True)
    records.set_faults("c", FAULTS)
    server.observe(EventKind.JOINED, "c", 2)
    records.known.get("c").nodes[2].ring_id_at_stop = "1.1"
    server.observe(EventKind.CHANGED, "c", 1, members=(1, 3), configured=(1, 2, 3))

    snapshot = records.annotate(cluster, b"c", 7.0)

    assert names_by_id(snapshot.names) == {3: "attic"}
    assert snapshot.may_be_off == (1, 3)
    assert snapshot.off_limits == (OffLimit(node=3, for_s=60, exceeded=False),)
    assert snapshot.dead_links == FAULTS.dead_links
    assert snapshot.back_from_shutdown == (2,)
    assert [(node.node, node.reached_s) for node in snapshot.unconnected] == [(3, 7.0)]

    records.forget(b"c")
    assert records.annotate(cluster, b"c", 7.0).names == ()


def test_limit_is_exceeded_after_the_shutdown(server):
    records = server.records
    records.set_may_be_off(b"c", 2, "root", allowed=True, for_s=60)
    records.known.clock = lambda: 0.0
    server.observe(EventKind.LEFT, "c", 2, disconnect_kind=DisconnectKind.STOPPED)
    server.observe(EventKind.CHANGED, "c", 1, members=(1,), configured=(1, 2))
    records.known.clock = lambda: 61.0
    assert records.check_off_limits("c") == (OffLimit(node=2, for_s=60, exceeded=True),)


def make_report(node, token_ms):
    fields = {"node": node, "ring": "1.1", "token": token_ms, "consensus": 6_000, "timeout": 2_000}
    fields |= {"sync_timeout": 30_000, "wait_for_all": False, "votes": 1, "expected_votes": 3}
    fields |= {"links": [], "links_down": [], "watchdog": False, "files": {}}
    return parse_node_report(fields, 0.0)


def test_each_change_has_one_event(server):
    records = server.records
    for change in (
        lambda: records.set_may_be_off(b"c", 2, "anna", allowed=True, for_s=3_600),
        lambda: records.set_may_be_off(b"c", 2, "anna", allowed=False),
        lambda: records.set_node_names(b"c", SOURCE_ADMINISTRATOR, {2: "attic"}, "anna"),
        lambda: records.on_config_reported(b"c", {1: "pve1"}, 4),
        lambda: records.set_reported_timeouts(b"c", TIMEOUTS),
        lambda: records.on_node_report(b"c", make_report(2, 9_000), None),
    ):
        change()
        event_count = len(server.events)
        change()
        assert len(server.events) == event_count

    def make_event(kind, text, node=None, action=None):
        return LogEvent(LogLevel.INFO, kind, text, "c", node, details=EventDetails(action=action))

    allowed = "may be off for up to 1 h at a time, as set by anna"
    timeouts = "the cluster reported its timeouts: token %d ms, "
    timeouts += "timeout 2000 ms, sync_timeout 30000 ms"
    assert server.events == [
        make_event(EventKind.OPERATOR, allowed, 2, OperatorAction.MAY_BE_OFF),
        make_event(EventKind.OPERATOR, "must be on, as set by anna", 2, OperatorAction.MUST_BE_ON),
        make_event("named", "nodes are named by anna: 2 is attic"),
        make_event("named", "nodes are named by corosync.conf: 1 is pve1"),
        make_event(EventKind.TIMEOUTS_REPORTED, timeouts % 5_000),
        make_event(EventKind.TIMEOUTS_REPORTED, timeouts % 9_000),
    ]


def test_report_of_an_unknown_node_is_explained(server):
    with pytest.raises(UserError, match="node 3 is not known") as error:
        server.records.on_node_report(b"c", make_report(3, 9_000), None)
    assert "report again" in error.value.hint


def test_limit_is_between_a_second_and_a_year():
    year_s = 365 * 86_400
    assert list(filter(is_off_limit, (0, 1, year_s, year_s + 1))) == [1, year_s]
