"""Tests for the banner, the diagram, the nodes and the failures on the Status page."""

import re
from datetime import UTC, datetime
from itertools import pairwise

import pytest

from tests.support.samples.clusters import (
    WAIT_FOR_ALL_CLUSTER,
    build_cluster,
    build_degraded_cluster,
    build_four_node_cluster,
    build_node,
    build_node_names,
    build_split_cluster,
    build_view,
)
from thirdvote.api.shapes import (
    Absent,
    Bounds,
    ClusterView,
    Partition,
)
from thirdvote.dashboard.web.pages.cluster import ClusterDiagram, build_diagram, forecast_failures
from thirdvote.dashboard.web.pages.node_rows import build_node_rows
from thirdvote.dashboard.web.pages.svg import draw
from thirdvote.explain.health.cluster_health import assess_offline_cluster
from thirdvote.explain.screens.banner import headline
from thirdvote.explain.screens.failover_estimates import describe_next_failure

NOW = datetime(2026, 1, 31, 12, tzinfo=UTC)
OFFLINE_VIEW = ClusterView(
    name="office",
    condition=assess_offline_cluster(Absent(name="office", nodes=(1, 2))),
    seen_at=NOW.isoformat(),
    cluster=None,
)


def css_classes(svg, tag):
    return re.findall(rf'<{tag} [^>]*class="([^"]*)"', svg)


@pytest.mark.parametrize(
    ("cluster_view", "nodes", "lines"),
    [
        (build_view(build_cluster()), ["quorate", "quorate"], ["vote", "vote", "link"]),
        (
            build_view(build_split_cluster()),
            ["quorate", "stopped"],
            ["vote", "connection", "cut"],
        ),
        (build_view(build_degraded_cluster()), ["quorate", "lost"], ["vote", "cut"]),
        (
            build_view(build_cluster(build_node(1))),
            ["quorate", "quorate"],
            ["vote", "cut", "link"],
        ),
        (
            build_view(build_cluster(build_node(1), build_node(2, has_vote=False))),
            ["quorate", "quorate"],
            ["vote", "connection", "link"],
        ),
        (
            build_view(build_cluster(algorithm="test")),
            ["unknown", "unknown"],
            ["connection", "connection", "cut"],
        ),
        (OFFLINE_VIEW, ["lost", "lost"], ["cut"]),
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
    assert css_classes(svg, "circle") == nodes
    assert re.findall(r">node (\d+)</text>", svg) == ["1", "2"]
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
    return re.findall(r'class="caption">([^<]*)</text>', svg)


def test_node_labels_are_shortened_to_fit():
    assert node_labels(2, "pve1", "pve-frankfurt-rack12-07") == ["pve1", "pve-frankf…-07"]
    assert node_labels(4, "pve1", "pve-frankfurt-07") == ["pve1", "pve-fr…07", "node 3", "node 4"]
    assert node_labels(9, *(f"pve{number}" for number in range(9))) == list("123456789")


def test_node_labels_are_escaped():
    svg = draw(build_diagram(build_view(build_cluster())), build_node_names("<b>", "サーバー"))

    assert "<title>&lt;b&gt; (node 1)</title>" in svg
    assert "サーバー</text>" in svg


def describe_node(cluster, node):
    row = build_node_rows(build_view(cluster), {})[node - 1]
    return f"{row.state}: {row.activity}"


@pytest.mark.parametrize(
    ("cluster", "expected"),
    [
        (build_degraded_cluster(), "odd: Offline"),
        (build_degraded_cluster(stopped=(2,)), "odd: Offline"),
        (build_split_cluster(), "odd: No quorum"),
        (build_cluster(build_node(1, [1], has_vote=False, quorate=False)), "bad: Offline"),
        (build_cluster(build_node(2, [2], has_vote=False, quorate=False)), "odd: Waiting"),
        (build_cluster(build_node(1)), "odd: Not connected"),
        (build_cluster(build_node(1), unsure=(2,)), "odd: Not connected"),
        (build_cluster(build_node(1), build_node(2, has_vote=False)), "odd: No vote"),
        (build_cluster(algorithm="test"), "odd: Connected"),
    ],
)
def test_node_in_trouble_shows_in_its_row_and_the_headline(cluster, expected):
    assert describe_node(cluster, 2) == expected
    assert "online" not in headline(build_view(cluster))


def test_holder_is_shown_as_running_while_vote_waits():
    cluster = build_degraded_cluster(
        waiting="for node 2", waiting_until=NOW.isoformat(), waiting_s=3.0
    )
    assert describe_node(cluster, 1) == "good: Online"


def test_inquorate_node_is_not_shown_as_running():
    """The node has just started, and its Corosync is waiting for the vote."""
    cluster = build_cluster(
        build_node(1, quorate=True), build_node(2, quorate=False, has_vote=False)
    )

    svg = draw(build_diagram(build_view(cluster)))

    assert describe_node(cluster, 2) == "odd: No quorum"
    assert css_classes(svg, "circle") == ["quorate", "stopped"]


def test_lost_node_with_open_connection_is_not_running():
    cluster = build_cluster(build_node(1, members=[1]), build_node(2, members=[1, 2]))
    assert describe_node(cluster, 2) == "odd: Offline"


def test_each_next_failure_is_listed():
    failures = {failure.title: failure for failure in forecast_failures(build_cluster())}

    assert list(failures) == [
        "node 1 fails",
        "node 2 fails",
        "the arbitrator fails",
        "node 1 and node 2 lose contact",
    ]


def test_test_algorithm_has_no_forecast():
    assert forecast_failures(build_cluster(build_node(1), algorithm="test")) == ()


def test_wait_for_all_has_no_forecast():
    assert forecast_failures(WAIT_FOR_ALL_CLUSTER) == ()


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


def test_any_failure_stops_a_degraded_cluster():
    failures = forecast_failures(build_degraded_cluster())

    assert {failure.text for failure in failures} == {
        "the cluster loses quorum: no node is left",
        "node 1 loses quorum",
    }


def test_next_failure_names_only_connected_node():
    """The other node is a member, but cannot get the vote."""
    text = describe_next_failure(build_view(build_cluster(build_node(1))))
    assert text == "if node 1 fails, the cluster loses quorum"


def test_next_failure_is_one_that_needs_the_vote():
    two_nodes = describe_next_failure(build_view(build_cluster()))
    four_nodes = describe_next_failure(build_view(build_four_node_cluster()))

    assert two_nodes == "if a node fails, the other regains quorum within 17 s"
    assert four_nodes == "if 2 nodes fail, the others regain quorum within 17 s"
