"""Tests for the HTML pages as served to a browser without JavaScript.

Unless a test passes its own clusters, `create_dashboard` has three: "office" is healthy, "branch"
is split, and "attic" has lost node 2. `tests/e2e/test_dashboard_browser.py` uses a real browser.
"""

import csv
import gzip
import io
import re
import time
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from starlette.testclient import TestClient

from tests.support.fakes.notification_servers import FakeWebhookServer
from tests.support.samples.clusters import (
    REJECTED_NODE,
    UNAUTHENTICATED_PEERS,
    build_cluster,
    build_degraded_cluster,
    build_node_names,
    build_split_cluster,
    build_stale_rejoined_cluster,
    build_stale_waiting_cluster,
)
from tests.support.samples.groups import with_third_arbitrator
from tests.support.servers.dashboard import NOW, STATUS, FakeHistoryStore, create_dashboard, log_in
from tests.support.servers.dashboard_with_samples import (
    make_sample_api_events,
    make_sample_clusters,
)
from thirdvote.api.shapes import (
    Absent,
    Certificates,
    ClusterTimes,
    Ending,
    Event,
    KeptHistory,
    Level,
    WrongSetting,
)
from thirdvote.common.system.formatting import format_iso
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.dashboard.names import cluster_path
from thirdvote.dashboard.web.app import make_app
from thirdvote.errors import UserError

HOSTILE_NAME = "<img src=x onerror=alert(1)>\"'\u202e"


def cluster_links(overview):
    """Return the targets of the links in the list of clusters."""
    return re.findall(r'<a class="name" href="([^"]*)">', overview)


def sample_history(cluster):
    """Return a history with the sample events, which end an hour ago."""
    return FakeHistoryStore(make_sample_api_events(cluster, datetime.now(UTC)))


def make_client(directory, *clusters, history=None):
    return TestClient(make_app(create_dashboard(directory, *clusters, history=history).context))


def test_overview_lists_every_cluster(tmp_path):
    page = make_client(tmp_path).get("/").text
    assert cluster_links(page) == [
        "/clusters/branch",
        "/clusters/attic",
        "/clusters/office",
    ]
    assert ">2 clusters have warnings</h1>" in page
    assert "The nodes cannot reach each other; node 1 keeps running" in page


@pytest.mark.parametrize(
    ("cluster", "warning"),
    [
        (build_degraded_cluster(released=(2,)), "do not start node 2 yet"),
        (build_stale_rejoined_cluster(), "a guest may be running on two nodes"),
    ],
)
def test_headings_and_titles_carry_the_hazard(tmp_path, cluster, warning):
    browser = make_client(tmp_path, cluster)

    for path in ("/", "/clusters/office"):
        page = browser.get(path).text
        assert f"<title>office: {warning}" in page
        assert f">{warning.capitalize()}</h1>" in page
        assert "healthy" not in page.lower()


def test_hazard_is_listed_before_a_critical_cluster(tmp_path):
    critical = build_stale_waiting_cluster(name="attic")
    hazardous = build_degraded_cluster(released=(2,))

    page = make_client(tmp_path, critical, hazardous).get("/").text

    assert ">office: do not start node 2 yet; 1 more cluster needs attention</h1>" in page
    assert cluster_links(page) == ["/clusters/office", "/clusters/attic"]


def test_boot_guard_is_recommended_without_an_alert(tmp_path):
    page = get_cluster_page(tmp_path, build_cluster(ha_guests="possible"))
    assert 'class="banner good"' in page
    assert "a guest can start on two nodes" in page
    assert 'data-copy="tune"' in page


@pytest.mark.parametrize("cluster", [build_cluster(), build_degraded_cluster()])
@pytest.mark.slow
def test_pacemaker_cluster_has_no_text_about_guests(tmp_path, cluster):
    dashboard = create_dashboard(tmp_path, cluster)
    browser = TestClient(make_app(dashboard.context))
    log_in(browser, dashboard)
    assert not re.findall("guest|guard", browser.get("/").text)


def test_visitor_sees_an_invalid_setting_but_no_form(tmp_path):
    dashboard = create_dashboard(tmp_path, build_cluster(may_be_off=(2,)))
    failure = WrongSetting(effect="MQTT is off", text="the port is invalid", hint="")
    dashboard.context.live_state.set_status(to_json(replace(STATUS, wrong_settings=(failure,))))
    browser = TestClient(make_app(dashboard.context))
    page = browser.get("/").text
    assert "The port is invalid" in page
    assert "<form" not in page


def test_empty_overview_links_to_enrolment(tmp_path):
    dashboard = create_dashboard(tmp_path)
    dashboard.context.live_state.clusters.clear()
    page = TestClient(make_app(dashboard.context)).get("/").text

    assert "No cluster is connected" in page
    assert 'href="/enrol">Connect the first cluster' in page
    assert " demo --dashboard" in page
    assert "Replacing a lost arbitrator?</a>" in page


def test_overview_warns_until_a_target_exists(tmp_path):
    warning = "Nobody is notified of a failure."
    assert warning in make_client(tmp_path).get("/").text

    dashboard = create_dashboard(tmp_path, notify="json://127.0.0.1/hook")
    assert warning not in TestClient(make_app(dashboard.context)).get("/").text


def test_known_cluster_is_awaited_after_a_restart(tmp_path):
    dashboard = create_dashboard(tmp_path, build_cluster(), build_cluster(name=HOSTILE_NAME))
    dashboard.context.live_state.clusters = {}
    dashboard.context.live_state.set_clusters(
        [], NOW, [Absent(name=name, awaited=True) for name in ("office", HOSTILE_NAME)]
    )
    browser = TestClient(make_app(dashboard.context))
    page = browser.get("/").text
    assert ">Waiting for 2 clusters</h1>" in page
    assert "No cluster is connected" not in page
    assert "2 clusters have not connected again yet" in page

    for name in ("office", HOSTILE_NAME):
        response = browser.get(cluster_path(name))
        assert response.status_code == 200
        assert "because the arbitrator has just started" in response.text
    assert browser.get("/clusters/other").status_code == 404


def test_enrolment_events_are_labelled(tmp_path):
    event = Event(
        id=1,
        time=NOW,
        level=Level.INFO,
        event="enrolment",
        text="https listens on *:5443",
        cluster=None,
        node=None,
        address=None,
    )
    page = make_client(tmp_path, history=FakeHistoryStore([event])).get("/events").text
    assert re.search(r">\s*enrolment\s*<", page)


@pytest.mark.parametrize("path", ["/", cluster_path(HOSTILE_NAME), "/events"])
def test_names_are_escaped(path, tmp_path):
    cluster = build_split_cluster(name=HOSTILE_NAME)
    browser = make_client(tmp_path, cluster, history=sample_history(HOSTILE_NAME))

    response = browser.get(path)

    assert response.status_code == 200
    assert "<img" not in response.text
    assert "&lt;img src=x onerror=alert(1)&gt;" in response.text


@pytest.mark.parametrize("path", ["/", "/clusters/office", "/events"])
def test_node_names_are_escaped(tmp_path, path):
    events = make_sample_api_events("office", datetime.now(UTC))
    history = FakeHistoryStore([replace(event, node_name=HOSTILE_NAME) for event in events])
    cluster = build_split_cluster(names=build_node_names(HOSTILE_NAME, HOSTILE_NAME * 20))

    page = make_client(tmp_path, cluster, history=history).get(path).text

    assert "&lt;img src=x" in page
    assert "<img" not in page


def test_cluster_page_has_reasons_and_failures(tmp_path):
    browser = make_client(tmp_path, build_split_cluster(), history=sample_history("office"))

    page = browser.get("/clusters/office").text

    assert "No vote: the other half has node 1, the tie-breaker" in page
    assert "The arbitrator fails" in page


def get_cluster_page(directory, cluster):
    return make_client(directory, cluster).get(cluster_path(cluster.name)).text


def test_assumed_token_timeout_is_noted(tmp_path):
    reported = build_cluster()
    assumed = replace(reported, bounds=replace(reported.bounds, assumed_token_ms=3_000))

    assert "arbitrator assumes <code>token: 3000</code>" in get_cluster_page(tmp_path, assumed)
    assert "arbitrator assumes" not in get_cluster_page(tmp_path, reported)


def test_reported_timeouts_show_their_date(tmp_path):
    times = ClusterTimes(
        token_ms=3_000,
        timeout_ms=2_500,
        sync_timeout_ms=30_000,
        wait_for_all=False,
        told_on="2026-12-22",
    )

    page = get_cluster_page(tmp_path, build_cluster(times=times))
    assert "3000 ms, reported on 2026-12-22" in page


def test_every_cluster_state_renders(tmp_path):
    samples = make_sample_clusters(datetime.now(UTC))
    browser = make_client(tmp_path, *samples)
    assert {browser.get(cluster_path(cluster.name)).status_code for cluster in samples} == {200}


def test_offline_cluster_has_page_and_unknown_is_404(tmp_path):
    dashboard = create_dashboard(tmp_path)
    dashboard.context.live_state.set_cluster("office", None, NOW)
    browser = TestClient(make_app(dashboard.context))

    assert "No node is connected" in browser.get("/clusters/office").text
    assert browser.get("/clusters/nowhere").status_code == 404
    assert browser.get("/nowhere").status_code == 404


@pytest.mark.parametrize(("since", "is_shown"), [(NOW, True), (None, False)])
def test_last_connection_is_dated_only_if_known(tmp_path, since, is_shown):
    """The time is unknown if the nodes left while the arbitrator was stopped."""
    dashboard = create_dashboard(tmp_path)
    dashboard.context.live_state.set_clusters([], NOW, [Absent(name="home", since=since)])

    page = TestClient(make_app(dashboard.context)).get("/clusters/home").text

    assert "No node is connected" in page
    assert ("Last connected" in page) is is_shown


def test_removal_is_offered_after_a_day_offline(tmp_path):
    dashboard = create_dashboard(tmp_path)
    browser = TestClient(make_app(dashboard.context))

    def go_offline(hours_ago):
        since = format_iso(time.time() - hours_ago * 3600)
        dashboard.context.live_state.clusters.clear()
        dashboard.context.live_state.set_clusters([], NOW, [Absent(name="office", since=since)])

    go_offline(hours_ago=23)
    assert "remove it" not in browser.get("/clusters/office").text
    go_offline(hours_ago=25)
    assert (
        '<a href="/login?next=/settings%3Fcluster%3Doffice%23cluster">remove it'
        in browser.get("/clusters/office").text
    )

    log_in(browser, dashboard)
    assert (
        'href="/settings?cluster=office#cluster">remove it' in browser.get("/clusters/office").text
    )


def test_events_are_filtered_and_exported(tmp_path):
    browser = make_client(tmp_path, history=sample_history("office"))

    page = browser.get("/events?q=tie-breaker").text
    csv_rows = csv.DictReader(io.StringIO(browser.get("/events.csv?q=tie-breaker").text))
    json_events = browser.get("/events.json?q=tie-breaker").json()

    assert page.count('<li id="event-') == 2
    assert [row["node"] for row in csv_rows] == ["1", "2"]
    assert [event["node"] for event in json_events] == [1, 2]


def test_static_files_exist_and_are_cached(tmp_path):
    browser = make_client(tmp_path)
    paths = re.findall(r'"(/static/[^"]+)"', browser.get("/").text)
    assert {path.split("?")[0].split(".")[-1] for path in paths} == {"css", "js", "svg"}
    assert all(browser.get(path).headers["cache-control"].endswith("immutable") for path in paths)
    assert browser.get("/static/routes.py").status_code == 404


def test_long_pages_are_compressed(tmp_path):
    response = make_client(tmp_path).get("/", headers={"Accept-Encoding": "identity"})
    assert "content-encoding" not in response.headers

    with make_client(tmp_path).stream("GET", "/", headers={"Accept-Encoding": "gzip"}) as packed:
        raw = b"".join(packed.iter_raw())
    assert b">2 clusters" in gzip.decompress(raw)
    assert len(raw) == int(packed.headers["content-length"])


class FakeUnreadableHistory(FakeHistoryStore):
    async def events(self, selection):
        raise UserError("the disk is full", "make room")

    read_history = events


def test_current_state_is_shown_without_history(tmp_path):
    browser = make_client(tmp_path, build_split_cluster(), history=FakeUnreadableHistory())
    page = browser.get("/clusters/office").text
    assert "The nodes cannot reach each other" in page
    assert "The history cannot be read" in page
    assert "The history cannot be read" in browser.get("/events").text
    assert browser.get("/events.csv").status_code == 503


def test_pages_work_without_the_arbitrator(tmp_path):
    dashboard = create_dashboard(tmp_path)
    browser = TestClient(make_app(dashboard.context))
    dashboard.context.live_state.set_status(to_json(STATUS))
    dashboard.context.live_state.set_status(None)
    assert "It last responded at <time" in browser.get("/").text

    for path in ("/certificates", "/enrol"):
        assert browser.get(path).status_code == 200
        assert "is not responding" in browser.get(path).text


def test_readyz_fails_while_ledger_is_failing(tmp_path):
    dashboard = create_dashboard(tmp_path)
    assert TestClient(make_app(dashboard.context)).get("/readyz").status_code == 200

    dashboard.context.live_state.set_status(
        to_json(
            replace(
                STATUS, ledger=replace(STATUS.ledger, state="failing", problem="the disk is full")
            )
        )
    )
    response = TestClient(make_app(dashboard.context)).get("/readyz")
    assert response.status_code == 503
    assert response.text == "the arbitrator cannot record its votes, so failover is at risk\n"


def test_no_redirect_trusts_the_host_header(tmp_path):
    """Send a request with an empty path, without even a slash."""
    app = make_app(create_dashboard(tmp_path).context)

    async def without_a_path(scope, receive, send):
        await app({**scope, "path": "", "raw_path": b""}, receive, send)

    response = TestClient(without_a_path).get(
        "/", headers={"Host": "example"}, follow_redirects=False
    )
    assert response.status_code == 404
    assert response.headers.get("location") is None


def test_notifications_can_be_tested_from_the_page(tmp_path, in_process_sender):
    with FakeWebhookServer() as receiver:
        dashboard = create_dashboard(tmp_path, notify=receiver.url())
        browser = TestClient(make_app(dashboard.context), headers={"Accept": "text/html"})
        assert "Send a test message" not in browser.get("/settings").text

        csrf = log_in(browser, dashboard)
        page = browser.get("/settings").text
        assert "Send a test message" in page
        assert "secret-token" not in page

        result = browser.post("/act/test-notifications", data={"csrf": csrf, "next": "/settings"})
        reloaded = browser.get("/settings")
        assert "The test message was sent." in result.text
        assert "The test message was sent." not in reloaded.text


def test_refused_node_is_on_overview_and_cluster_page(tmp_path):
    dashboard = create_dashboard(tmp_path, build_cluster(), build_cluster(name="attic"))
    dashboard.context.live_state.set_status(
        to_json(
            replace(
                STATUS,
                refused=(replace(REJECTED_NODE, text=HOSTILE_NAME),),
                strangers=UNAUTHENTICATED_PEERS,
            )
        )
    )
    browser = TestClient(make_app(dashboard.context))
    overview = browser.get("/").text
    assert ">192.0.2.3 is refused</h1>" in overview
    assert "40 connections without a valid certificate" in overview

    for page in (overview, browser.get("/clusters/office").text):
        assert "192.0.2.3 of office is refused: &lt;img" in page
        assert "<img" not in page


@pytest.mark.parametrize("path", ["/", "/events", "/clusters/office"])
def test_arbitrator_problems_are_on_every_page(tmp_path, path):
    dashboard = create_dashboard(tmp_path)
    status = replace(STATUS, history=KeptHistory(problem="the disk is full"))
    dashboard.context.live_state.set_status(to_json(status))

    page = TestClient(make_app(dashboard.context)).get(path).text

    assert "history cannot be written." in page
    assert "The disk is full." in page


def test_overview_shows_certificate_warnings(tmp_path):
    dashboard = create_dashboard(tmp_path)
    damaged = Ending(text="the list was damaged: mend it")
    key = Ending(text="no cluster can be connected: ca.key is open")
    ending = Ending(
        text="the certificate of 'web' expires on 2026-02-01", cluster="web", until="2026-02-01"
    )

    def visible_warnings(*warnings):
        dashboard.context.live_state.set_status(
            to_json(replace(STATUS, certificates=Certificates(warnings=warnings)))
        )
        page = TestClient(make_app(dashboard.context)).get("/").text
        phrases = (
            "The list was damaged",
            "No cluster can be connected",
            "expires on 2026-02-01",
            "2 certificates have to be renewed",
        )
        return [text for text in phrases if text in page]

    assert visible_warnings(damaged, key) == ["The list was damaged", "No cluster can be connected"]
    assert visible_warnings(damaged, ending) == ["The list was damaged", "expires on 2026-02-01"]
    assert visible_warnings(ending, damaged, ending) == [
        "The list was damaged",
        "2 certificates have to be renewed",
    ]


def test_overview_lists_the_arbitrators_of_a_group(tmp_path):
    dashboard = create_dashboard(tmp_path)
    dashboard.context.live_state.set_status(
        to_json(replace(STATUS, group=with_third_arbitrator(name=HOSTILE_NAME)))
    )
    page = TestClient(make_app(dashboard.context)).get("/").text

    assert '<a href="https://192.0.2.2:5480">arbiter-b</a>' in page
    assert "is down, or cannot reach etcd." in page
    assert "&lt;img src=x" in page
    assert "<img" not in page


def test_failed_group_member_has_remove_button(tmp_path):
    dashboard = create_dashboard(tmp_path)
    dashboard.context.live_state.set_status(to_json(replace(STATUS, group=with_third_arbitrator())))
    browser = TestClient(make_app(dashboard.context))
    assert "/act/forget-arbitrator" not in browser.get("/").text

    log_in(browser, dashboard)
    page = browser.get("/").text
    assert page.count("/act/forget-arbitrator") == 1
    assert 'name="arbitrator" value="c3"' in page


@pytest.mark.slow
def test_only_cluster_is_the_home_page_with_advice_first(tmp_path):
    page = make_client(tmp_path, build_split_cluster()).get("/").text
    sections = re.findall(r'<section class="[^"]*" id="(\w+)"', page)
    assert sections == ["banner", "advice", "readiness", "history", "nodes"]
