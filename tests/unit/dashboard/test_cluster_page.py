"""Tests for the diagram, timeline and failure scenarios on the cluster page.

Positions in a timeline are fractions of its window: 0 is an hour ago, and 1 is now.
"""

import re
from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest

from tests.support.samples.clusters import (
    build_cluster,
    build_degraded_cluster,
    build_four_node_cluster,
    build_node,
    build_node_names,
    build_split_cluster,
)
from tests.support.servers.dashboard_with_samples import parse_reason_code
from thirdvote.api.shapes import (
    Absent,
    Bounds,
    ClusterView,
    Event,
    Gap,
    Level,
    Partition,
    RoundTrip,
)
from thirdvote.common.explain.cluster_health import assess_cluster, assess_offline_cluster
from thirdvote.dashboard.pages.charts import PLOT_HEIGHT, draw_lane, draw_plot
from thirdvote.dashboard.pages.cluster import (
    ClusterDiagram,
    build_diagram,
    describe_next_failure,
    forecast_failures,
    roles,
)
from thirdvote.dashboard.pages.lanes import (
    CurrentState,
    EventMarker,
    Lane,
    LaneState,
    Span,
    TimeWindow,
    build_lanes,
    current_states,
    parse_window,
    trim_window,
)
from thirdvote.dashboard.pages.svg import draw

NOW = datetime(2026, 1, 31, 12, tzinfo=UTC)
LAST_HOUR = TimeWindow(NOW - timedelta(hours=1), NOW, hours=1)
BOTH_HAVE_VOTE = {1: CurrentState(LaneState.VOTE), 2: CurrentState(LaneState.VOTE)}
OFFLINE_VIEW = ClusterView(
    name="office",
    condition=assess_offline_cluster(Absent(name="office", nodes=(1, 2))),
    seen_at=NOW.isoformat(),
    cluster=None,
)


def build_view(cluster):
    return ClusterView(
        name=cluster.name,
        condition=assess_cluster(cluster),
        seen_at=NOW.isoformat(),
        cluster=cluster,
    )


def css_classes(svg, tag):
    return re.findall(rf'<{tag} [^>]*class="([^"]*)"', svg)


@pytest.mark.parametrize(
    ("cluster_view", "nodes", "lines"),
    [
        (build_view(build_cluster()), ["quorate", "quorate"], ["vote", "vote", "link quorate"]),
        (
            build_view(build_split_cluster()),
            ["quorate", "stopped"],
            ["vote", "connection", "link cut"],
        ),
        (build_view(build_degraded_cluster()), ["quorate", "lost"], ["vote", "link quiet"]),
        (
            build_view(build_cluster(build_node(1))),
            ["quorate", "quorate"],
            ["vote", "connection none", "link quorate"],
        ),
        (
            build_view(build_cluster(build_node(1), build_node(2, has_vote=False))),
            ["quorate", "quorate"],
            ["vote", "connection", "link quorate"],
        ),
        (
            build_view(build_cluster(algorithm="test")),
            ["unknown", "unknown"],
            ["connection", "connection", "link quiet"],
        ),
        (OFFLINE_VIEW, ["lost", "lost"], ["link quiet"]),
    ],
    ids=[
        "healthy",
        "split",
        "node lost",
        "member not connected",
        "member without vote",
        "test algorithm",
        "offline",
    ],
)
def test_diagram_shows_quorum_votes_and_connections(cluster_view, nodes, lines):
    svg = draw(build_diagram(cluster_view))
    assert re.findall(r'<g class="node (\w+)"', svg) == nodes
    assert re.findall(r">(\d+)</text>", svg) == ["1", "2"]
    assert css_classes(svg, "line") == lines


def build_partition(size):
    """Return a quorate partition of the nodes 1 to `size`."""
    return Partition(nodes=tuple(range(1, size + 1)), has_vote=True, votes=size + 1, quorate=True)


@pytest.mark.parametrize("count", [1, 2, 3, 4, 5, 16, 32])
def test_nodes_do_not_overlap(count):
    node_size = 40

    svg = draw(ClusterDiagram(partitions=(build_partition(count),)))

    width = float(re.findall(r'viewBox="0 0 ([\d.]+) ', svg)[0])
    centers = [float(x) for x in re.findall(r'cx="([\d.]+)"', svg)]
    assert len(centers) == count
    assert min(centers) >= node_size / 2
    assert max(centers) <= width - node_size / 2
    assert all(right - left >= node_size for left, right in pairwise(centers))


def node_labels(count, *names):
    """Draw `count` nodes, and return the labels below them."""
    svg = draw(ClusterDiagram(partitions=(build_partition(count),)), build_node_names(*names))
    arbitrator, *labels = re.findall(r'class="below">([^<]*)</text>', svg)
    assert arbitrator == "arbitrator"
    return labels


def test_node_labels_are_shortened_to_fit():
    assert node_labels(2, "pve1", "pve-frankfurt-rack12-07") == ["pve1", "pve-frankfu…-07"]
    assert node_labels(4, "pve1", "pve-frankfurt-07") == ["pve1", "pve-fr…07"]
    assert node_labels(1, "x" * 64) == [f"{'x' * 24}…{'x' * 7}"]
    assert node_labels(9, *(f"pve{number}" for number in range(9))) == []


def test_node_labels_are_escaped():
    svg = draw(build_diagram(build_view(build_cluster())), build_node_names("<b>", "サーバー"))

    assert "<title>&lt;b&gt; (node 1)</title>" in svg
    assert "サーバー</text>" in svg


def describe_role(cluster, node):
    node_role = roles(build_view(cluster))[node]
    return f"{node_role.state}: {node_role.text}"


@pytest.mark.parametrize(
    ("cluster", "node", "expected"),
    [
        (build_cluster(), 1, "running: it can take over from node 2"),
        (build_degraded_cluster(), 1, "running: it is running alone, with the arbitrator's vote"),
        (
            build_degraded_cluster(),
            2,
            "not responding: it is down, or has lost its network connection",
        ),
        (build_split_cluster(), 2, "no quorum: the others keep running without it"),
        (
            build_cluster(build_node(1, members=[1], has_vote=False, quorate=False)),
            1,
            "no quorum: it has quorum again as soon as it has the arbitrator's vote",
        ),
        (
            build_cluster(build_node(1)),
            2,
            "cannot take over: it is running, but is not connected to the arbitrator",
        ),
        (
            build_cluster(build_node(1), build_node(2, has_vote=False, because="the ledger fails")),
            2,
            "cannot take over: it is running, but has no vote from the arbitrator: "
            "the ledger fails",
        ),
        (
            build_degraded_cluster(stopped=(2,)),
            2,
            "not responding: it was shut down, or its daemon was stopped",
        ),
    ],
    ids=["healthy", "alone", "lost", "cut off", "waiting", "not connected", "no vote", "shut down"],
)
def test_role_describes_current_state_of_node(cluster, node, expected):
    assert describe_role(cluster, node) == expected


def test_holder_is_shown_as_running_while_vote_waits():
    cluster = build_degraded_cluster(
        waiting="for node 2", waiting_until=NOW.isoformat(), waiting_s=3.0
    )
    assert describe_role(cluster, 1).startswith("running")


def test_inquorate_node_is_not_shown_as_running():
    """The node has just started, and its Corosync is waiting for the vote."""
    cluster = build_cluster(
        build_node(1, quorate=True), build_node(2, quorate=False, has_vote=False)
    )

    svg = draw(build_diagram(build_view(cluster)))

    assert describe_role(cluster, 2) == "no quorum: the others keep running without it"
    assert re.findall(r'<g class="node (\w+)"', svg) == ["quorate", "stopped"]


def test_lost_node_with_open_connection_is_not_running():
    cluster = build_cluster(build_node(1, members=[1]), build_node(2, members=[1, 2]))
    assert (
        describe_role(cluster, 2)
        == "not responding: it is down, or has lost its network connection"
    )


def test_next_failures_are_drawn_and_explained():
    failures = {failure.title: failure for failure in forecast_failures(build_cluster())}

    assert list(failures) == [
        "node 1 fails",
        "node 2 fails",
        "the arbitrator fails",
        "node 1 and node 2 lose contact",
    ]
    assert failures["node 1 fails"].scene.lost == (1,)
    assert failures["the arbitrator fails"].scene.arbitrator is False


def test_test_algorithm_has_no_forecast():
    assert forecast_failures(build_cluster(build_node(1), algorithm="test")) == ()


def test_failure_outcomes_do_not_mention_votes():
    bounds = Bounds(handover_s=2.5, overlap_s=0.0, advice="", after_failure_s=9.0)

    failures = forecast_failures(build_cluster(bounds=bounds))

    texts = {failure.title: failure.text for failure in failures}
    assert texts["node 1 fails"] == "node 2 regains quorum within 9 s"
    assert texts["the arbitrator fails"] == "node 1 and node 2 keep running"
    assert (
        texts["node 1 and node 2 lose contact"]
        == "node 1 regains quorum within 9 s, node 2 loses quorum"
    )
    assert not any(failure.stops for failure in failures)


def test_any_failure_stops_a_degraded_cluster():
    failures = forecast_failures(build_degraded_cluster())

    assert {failure.text for failure in failures} == {
        "the cluster loses quorum: no node is left",
        "node 1 loses quorum",
    }
    assert all(failure.stops for failure in failures)


def test_next_failure_names_only_connected_node():
    """The other node is a member, but cannot get the vote."""
    text = describe_next_failure(build_view(build_cluster(build_node(1))))
    assert text == "if node 1 fails, the cluster loses quorum"


def test_next_failure_is_one_that_needs_the_vote():
    two_nodes = describe_next_failure(build_view(build_cluster()))
    four_nodes = describe_next_failure(build_view(build_four_node_cluster()))

    assert two_nodes == "if a node fails, the other one regains quorum within 17 s"
    assert four_nodes == "if 2 nodes fail, the others regain quorum within 17 s"


def make_event(event_id, *, minutes_ago, kind, text="", node=1):
    time = (NOW - timedelta(minutes=minutes_ago)).isoformat()
    return Event(
        id=event_id,
        time=time,
        level=Level.INFO,
        event=kind,
        text=text,
        cluster="office",
        node=node,
        why=parse_reason_code(kind, text),
    )


def spans(lane):
    """Return the state, beginning and end of each span in a lane."""
    return [(str(span.state), round(span.begin, 2), round(span.end, 2)) for span in lane.spans]


def test_lane_shows_vote_lost_and_regained():
    before = (make_event(1, minutes_ago=90, kind="vote-sent", text="vote: why"),)
    events = (
        make_event(2, minutes_ago=30, kind="vote-sent", text="no vote: why"),
        make_event(3, minutes_ago=15, kind="vote-sent", text="vote: why"),
    )

    arbitrator, node1, node2 = build_lanes(LAST_HOUR, events, before, BOTH_HAVE_VOTE)

    assert spans(arbitrator) == [("there", 0, 1)]
    assert spans(node1) == [("vote", 0, 0.5), ("no-vote", 0.5, 0.75), ("vote", 0.75, 1)]
    assert spans(node2) == [("vote", 0, 1)]


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("joined", [("away", 0, 0.5), ("no-vote", 0.5, 1)]),
        ("left", [("unknown", 0, 0.5), ("away", 0.5, 1)]),
    ],
)
def test_first_event_implies_previous_state(name, expected):
    events = (make_event(1, minutes_ago=30, kind=name),)
    _, node1, _ = build_lanes(LAST_HOUR, events, before=(), current=BOTH_HAVE_VOTE)
    assert spans(node1) == expected


def test_nodes_are_offline_while_arbitrator_is_stopped():
    before = (make_event(0, minutes_ago=99, kind="vote-sent", text="vote: why"),)
    events = (
        make_event(1, minutes_ago=45, kind="stopped", node=None),
        make_event(2, minutes_ago=30, kind="started", node=None),
        make_event(3, minutes_ago=15, kind="vote-sent", text="vote: why"),
    )

    arbitrator, node1, _ = build_lanes(LAST_HOUR, events, before, BOTH_HAVE_VOTE)

    assert spans(arbitrator) == [("there", 0, 0.25), ("away", 0.25, 0.5), ("there", 0.5, 1)]
    assert spans(node1) == [("vote", 0, 0.25), ("away", 0.25, 0.75), ("vote", 0.75, 1)]


def test_vote_waits_until_a_node_gets_it():
    events = (
        make_event(1, minutes_ago=30, kind="held-back", node=None),
        make_event(2, minutes_ago=27, kind="vote-sent", text="no vote: why", node=2),
        make_event(3, minutes_ago=15, kind="vote-sent", text="vote: why"),
    )

    arbitrator, _, _ = build_lanes(LAST_HOUR, events, before=(), current=BOTH_HAVE_VOTE)

    assert spans(arbitrator) == [("there", 0, 0.5), ("waiting", 0.5, 0.75), ("there", 0.75, 1)]


def test_current_state_extends_back_to_connect_time():
    current = {
        1: CurrentState(LaneState.VOTE, NOW - timedelta(minutes=15)),
        2: CurrentState(LaneState.VOTE, NOW - timedelta(days=1)),
    }

    _, node1, node2 = build_lanes(LAST_HOUR, events=(), before=(), current=current)

    assert spans(node1) == [("unknown", 0, 0.75), ("vote", 0.75, 1)]
    assert spans(node2) == [("vote", 0, 1)]


def test_current_state_does_not_apply_to_past_window():
    past = TimeWindow(LAST_HOUR.since, LAST_HOUR.until, hours=1, is_now=False)
    _, node1, _ = build_lanes(past, events=(), before=(), current=BOTH_HAVE_VOTE)
    assert spans(node1) == [("unknown", 0, 1)]


def test_current_states_include_connect_time():
    cluster = build_degraded_cluster()
    (node1,) = cluster.nodes
    connected_at = NOW - timedelta(seconds=node1.connected_for_s)

    states = current_states(build_view(cluster))

    assert states == {
        1: CurrentState(LaneState.VOTE, connected_at),
        2: CurrentState(LaneState.AWAY),
    }


def test_gap_is_unknown_in_every_lane():
    gap = Gap(
        since=(NOW - timedelta(minutes=45)).isoformat(),
        until=(NOW - timedelta(minutes=15)).isoformat(),
        because="it was off",
    )
    for lane in build_lanes(LAST_HOUR, events=(), before=(), current=BOTH_HAVE_VOTE, gaps=(gap,)):
        before, missing, after = spans(lane)
        assert before[1:] == (0, 0.25)
        assert missing == ("unknown", 0.25, 0.75)
        assert after[1:] == (0.75, 1)


@pytest.mark.parametrize(
    ("query", "hours", "is_now"),
    [
        ({}, 6, True),
        ({"hours": "24"}, 24, True),
        ({"hours": "5", "until": "yesterday"}, 6, True),
        ({"until": "2026-01-30T12:00:00+00:00", "hours": "1"}, 1, False),
        ({"until": "2026-01-30T12:00:00"}, 6, True),
        ({"until": "2027-01-30T12:00:00+00:00"}, 6, True),
        ({"until": "0001-01-01T00:00:00+00:00"}, 6, True),
    ],
)
def test_window_is_parsed_from_query(query, hours, is_now):
    time_window = parse_window(query, NOW)
    assert time_window.hours == hours
    assert time_window.is_now == is_now
    assert time_window.until - time_window.since == timedelta(hours=hours)
    assert time_window.is_now == (time_window.until == NOW)


def test_lane_is_drawn_to_scale():
    """A lane is 1,000 units wide."""
    offline = Span(LaneState.AWAY, begin=0.0, end=0.25)
    voting = Span(LaneState.VOTE, begin=0.25, end=1.0)
    joined = make_event(7, minutes_ago=10, kind="joined", text="<joined>")
    lane = Lane(1, (offline, voting), (EventMarker(0.5, joined),))

    svg = draw_lane(lane, {joined.id})

    assert (
        '<line x1="0" y1="12" x2="250" y2="12" class="span away"><title>not connected</title>'
        in svg
    )
    assert (
        '<rect x="250" y="6" width="750" height="12" class="span vote"><title>has the vote</title>'
        in svg
    )
    assert '<a href="#event-7" tabindex="-1"><line x1="500"' in svg
    assert "&lt;joined&gt;" in svg
    # A marker is a link only if the page lists its event.
    assert "<a " not in draw_lane(lane, {joined.id + 1})


def test_very_short_span_stays_visible():
    lane = Lane(1, (Span(LaneState.WAITING, begin=0.5, end=0.5001),), ())
    assert 'width="2"' in draw_lane(lane, ())


def plot_y_coordinates(*means_s):
    """Plot one round trip per half hour, and return their y coordinates, which grow downwards."""
    trips = []
    for index, mean_s in enumerate(means_s):
        time = LAST_HOUR.since + index * timedelta(minutes=30)
        trips.append(
            RoundTrip(
                time=time.isoformat(),
                node=1,
                shortest_s=mean_s,
                mean_s=mean_s,
                longest_s=2 * mean_s,
            )
        )
    (points,) = re.findall(r'<polyline points="([^"]*)"', draw_plot(trips, LAST_HOUR))
    return [float(point.partition(",")[2]) for point in points.split()]


def test_round_trip_plot_has_minimum_scale():
    fast, slow = plot_y_coordinates(0.001, 0.02)
    (very_fast,) = plot_y_coordinates(0.0001)

    assert slow < fast < PLOT_HEIGHT
    assert very_fast > 0.9 * PLOT_HEIGHT


def test_timeline_begins_with_the_first_event():
    first = make_event(1, minutes_ago=20, kind="joined")
    trimmed = trim_window(LAST_HOUR, [first], [])
    assert trimmed.since.isoformat() == first.time
    assert trimmed.is_short is True
    assert (
        trim_window(LAST_HOUR, [first], [make_event(0, minutes_ago=90, kind="joined")]) == LAST_HOUR
    )
    assert trim_window(LAST_HOUR, [], []) == LAST_HOUR
