"""Tests for the lists of clusters, events and certificates."""

import csv
import io
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from tests.support.samples.clusters import (
    WAIT_FOR_ALL_CLUSTER,
    build_cluster,
    build_degraded_cluster,
    build_node,
    build_node_names,
    build_split_cluster,
    build_view,
)
from tests.support.servers.dashboard import STATUS
from thirdvote.api.shapes import (
    Absent,
    Certificate,
    ClusterView,
    Ending,
    Event,
    Health,
    KnownNode,
    Level,
)
from thirdvote.dashboard.state.store_file import EventQuery
from thirdvote.dashboard.web.pages.certificate_list import (
    certificate_rows,
    certificates_headline,
    filter_certificates,
)
from thirdvote.dashboard.web.pages.event_list import events_url, parse_event_query, stream_csv
from thirdvote.dashboard.web.pages.lists import (
    CLUSTERS_PER_PAGE,
    ClusterFilter,
    clusters_headline,
    overview,
    parse_cluster_filter,
    summarize,
)
from thirdvote.explain.health import problems
from thirdvote.explain.health.cluster_health import assess_offline_cluster

AT = "2026-01-31T12:00:00+00:00"


OFFLINE_VIEW = ClusterView(
    name="shop",
    condition=assess_offline_cluster(Absent(name="office", nodes=(1, 2))),
    seen_at=AT,
    cluster=None,
)
HEALTHY_VIEW = build_view(build_cluster(name="a"))
SPLIT_VIEW = build_view(build_split_cluster(name="b"))
DEGRADED_VIEW = build_view(build_degraded_cluster(name="c"))
VIEWS = [HEALTHY_VIEW, SPLIT_VIEW, OFFLINE_VIEW, DEGRADED_VIEW]


def listed_names(listing):
    """Return the names of the listed clusters in order, separated by spaces."""
    return " ".join(cluster.name for cluster in listing.rows)


def test_critical_clusters_come_first():
    listing = overview(VIEWS, ClusterFilter())
    assert listed_names(listing) == "shop b c a"
    assert listing.total == 4
    assert listing.pages == 1
    assert listing.counts == {Health.BAD: 1, Health.ODD: 2, Health.GOOD: 1}


@pytest.mark.parametrize(
    ("cluster_filter", "expected"),
    [
        pytest.param(ClusterFilter("SHOP"), "shop", id="name"),
        pytest.param(ClusterFilter("each other"), "b", id="problem"),
        pytest.param(ClusterFilter("is not conn"), "shop", id="headline, while typing"),
        pytest.param(ClusterFilter("Warning"), "b c", id="state"),
        pytest.param(ClusterFilter("no spare vote"), "b c", id="readiness"),
        pytest.param(ClusterFilter("no quorum"), "", id="no part of another word"),
        pytest.param(ClusterFilter("192.0.2.2"), "b a", id="address"),
        pytest.param(ClusterFilter("192.0.2.2", Health.GOOD), "a", id="address and health"),
        pytest.param(ClusterFilter("nowhere"), "", id="no match"),
    ],
)
def test_search_matches_name_problem_and_address(cluster_filter, expected):
    assert listed_names(overview(VIEWS, cluster_filter, STATUS)) == expected


def test_confirmed_loss_of_quorum_comes_before_silence():
    alone = build_node(1, [1], configured=(1, 2, 3, 4), quorate=False)
    views = [OFFLINE_VIEW, build_view(build_cluster(alone, name="zulu"))]

    assert listed_names(overview(views, ClusterFilter())) == "zulu shop"
    assert summarize(views, (), 0).worst.name == "zulu"


def test_cluster_without_a_spare_vote_comes_first():
    nodes = [build_node(node, [1, 2, 3], configured=(1, 2, 3, 4)) for node in (1, 2, 3)]
    views = [build_view(build_cluster(*nodes, name="a", stopped=(4,))), DEGRADED_VIEW]

    assert listed_names(overview(views, ClusterFilter(), STATUS)) == "c a"
    assert summarize(views, (), 0).worst.name == "c"


def test_unready_cluster_comes_before_a_planned_shutdown():
    planned = build_view(build_degraded_cluster(name="a", stopped=(2,), may_be_off=(2,)))
    views = [planned, build_view(WAIT_FOR_ALL_CLUSTER)]

    assert listed_names(overview(views, ClusterFilter(), STATUS)) == "office a"


def test_banner_does_not_repeat_its_headline():
    summary = summarize([HEALTHY_VIEW, OFFLINE_VIEW], (), 0)

    assert summary.headline == "shop is not connected"
    assert summary.detail.endswith("The nodes may be down, or it may be only the network")


def test_search_matches_node_names():
    views = [build_view(build_cluster(names=build_node_names("pve1", "Pve2"))), OFFLINE_VIEW]

    assert listed_names(overview(views, ClusterFilter("pve2"))) == "office"
    assert listed_names(overview(views, ClusterFilter("pve3"))) == ""


def test_search_matches_address_of_offline_node():
    unconnected = (KnownNode(node=1), KnownNode(node=2, address="198.51.100.7"))
    views = [
        build_view(build_degraded_cluster(name="degraded", unconnected=unconnected[1:])),
        problems.build_view(Absent(name="dark", nodes=(1, 2), unconnected=unconnected)),
        HEALTHY_VIEW,
    ]
    assert listed_names(overview(views, ClusterFilter("198.51.100.7"))) == "dark degraded"


@pytest.mark.parametrize("health", [None, Health.GOOD])
def test_tabs_count_the_matches_of_a_search(health):
    listing = overview(VIEWS, ClusterFilter("192.0.2.2", health))
    assert listing.counts == {Health.ODD: 1, Health.GOOD: 1}
    assert listing.total == 4


@pytest.mark.slow
def test_many_clusters_are_paginated_as_rows():
    healthy = [build_view(build_cluster(name=f"{number:04}")) for number in range(1_000)]
    views = [*healthy, OFFLINE_VIEW]

    first_page = overview(views, ClusterFilter(page=1))
    beyond_last_page = overview(views, ClusterFilter(page=99))

    assert first_page.rows[0].name == "shop"
    assert len(first_page.rows) == CLUSTERS_PER_PAGE
    assert first_page.pages == 11
    assert listed_names(beyond_last_page) == "0999"


def test_search_appears_for_long_or_filtered_list():
    assert not overview([HEALTHY_VIEW] * 10, ClusterFilter()).has_search
    assert overview([HEALTHY_VIEW] * 11, ClusterFilter()).has_search
    assert overview(VIEWS, ClusterFilter(health=Health.GOOD)).has_search


@pytest.mark.parametrize(
    ("views", "headline"),
    [
        (VIEWS, "shop is not connected"),
        ([HEALTHY_VIEW, SPLIT_VIEW], "b has a warning"),
        ([SPLIT_VIEW, DEGRADED_VIEW], "2 clusters have warnings"),
        ([HEALTHY_VIEW], "The cluster is healthy"),
        ([HEALTHY_VIEW, HEALTHY_VIEW], "All 2 clusters are healthy"),
        ([], "No cluster is connected"),
    ],
)
def test_headline_shows_most_severe_state(views, headline):
    assert clusters_headline(views) == headline


def test_cluster_filter_round_trips_through_url():
    cluster_filter = ClusterFilter("a&b ü", Health.BAD, page=3)

    assert cluster_filter.address() == "/?q=a%26b+%C3%BC&health=bad&page=3"
    assert cluster_filter.address(health=None, page=1) == "/?q=a%26b+%C3%BC"
    assert ClusterFilter().address() == "/"
    assert parse_cluster_filter({"q": "a&b ü", "health": "bad", "page": "3"}) == cluster_filter


def test_event_query_round_trips_through_url():
    query = EventQuery(cluster="a/b", node=2, level=Level.WARNING, text="gone & lost")

    url = events_url("/events", query, 17)
    parsed = parse_event_query(
        {"q": "gone & lost", "cluster": "a/b", "node": "2", "level": "warning"}
    )

    assert url == "/events?q=gone+%26+lost&cluster=a%2Fb&node=2&level=warning&before=17"
    assert parsed == replace(query, with_failures=True, is_cluster_typed=True)


def test_invalid_cluster_filter_values_are_ignored():
    parameters = {"q": "x" * 999, "health": "fine", "page": "-1"}

    assert parse_cluster_filter(parameters) == ClusterFilter("x" * 200)
    assert parse_cluster_filter({"page": "²"}) == ClusterFilter()
    assert parse_cluster_filter({"page": "9" * 99}) == ClusterFilter()


def test_invalid_event_query_values_are_ignored():
    parameters = {"cluster": "", "node": "one", "level": "debug", "before": "-1", "q": " "}
    assert parse_event_query(parameters) == EventQuery()
    for until in ("yesterday", "2026-01-30T12:00:00", "9999-12-31T23:59:59-12:00"):
        assert parse_event_query({"until": until}) == EventQuery()


async def test_csv_contains_no_formulas():
    event = Event(
        id=1,
        time=AT,
        level=Level.INFO,
        event="left",
        text='is gone: "a",\nb',
        cluster="=HYPERLINK(1)",
        node=2,
    )

    async def read_pages():
        yield [event]

    (row,) = csv.DictReader(io.StringIO("".join([text async for text in stream_csv(read_pages())])))

    assert row["text"] == event.text
    assert row["level"] == "info"
    assert row["address"] == ""
    assert row["cluster"] == "'=HYPERLINK(1)"


def make_certificate(cluster, node, until, fingerprint="AA"):
    return Certificate(
        subject=cluster or "QNet CA",
        authority="QNet CA",
        serial_number="1",
        fingerprint_sha256=fingerprint,
        valid_from="2020-01-01T00:00:00+00:00",
        valid_until=until,
        cluster=cluster,
        node=node,
    )


@pytest.fixture
def rows():
    """Return the rows for an expired certificate, an expiring one, and one that is valid."""
    certificates = (
        make_certificate("shop", node=1, until="2036-01-01T00:00:00+00:00"),
        replace(
            make_certificate("office", node=2, until="2026-02-10T12:00:00+00:00"), node_name="pve2"
        ),
        make_certificate("office", node=1, until="2026-02-10T12:00:00+00:00"),
        make_certificate("attic", node=1, until="2026-01-01T00:00:00+00:00", fingerprint="BB"),
    )
    warnings = (
        Ending(text="enrol it anew", cluster="office", until="2026-02-10"),
        Ending(text="revoke it again", cluster="office"),
    )
    return certificate_rows(certificates, warnings, datetime(2026, 1, 31, 12, tzinfo=UTC))


def test_nodes_with_the_same_certificate_share_a_row(rows):
    assert [(row.cluster, row.nodes, row.days_left, row.health, row.to_do) for row in rows] == [
        ("attic", ("node 1",), -31, "bad", ""),
        ("office", ("node 1", "pve2"), 10, "odd", "enrol it anew"),
        ("shop", ("node 1",), 3621, "good", ""),
    ]


def test_certificates_are_found_by_name_or_fingerprint(rows):
    assert [row.cluster for row in filter_certificates(rows, "OFF")] == ["office"]
    assert [row.cluster for row in filter_certificates(rows, "bb")] == ["attic"]


def test_certificates_headline(rows):
    expired, expiring, valid = rows

    assert certificates_headline(rows) == "1 certificate has expired, 1 certificate expires soon"
    assert certificates_headline([expired, expired]) == "2 certificates have expired"
    assert certificates_headline([expiring, expiring]) == "2 certificates expire soon"
    assert (
        certificates_headline([expiring, valid]) == "The certificate of office expires in 10 days"
    )
    assert certificates_headline([expired]) == "The certificate of attic has expired"
    assert certificates_headline([valid]) == "No certificate expires soon"
