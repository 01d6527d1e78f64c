"""Tests for the section Cluster of the Settings page."""

import html
import re
from dataclasses import replace

import pytest
from starlette.testclient import TestClient

from tests.support.samples.clusters import build_cluster
from tests.support.servers.dashboard import create_dashboard, log_in
from thirdvote.dashboard.web.app import make_app
from thirdvote.dashboard.web.pages.cluster_choice import MAX_OFFERED_CLUSTERS


def open_dashboard(directory, *names):
    dashboard = create_dashboard(directory, *(build_cluster(name=name) for name in names))
    browser = TestClient(make_app(dashboard.context))
    log_in(browser, dashboard)
    return dashboard, browser


def find_revocable(response):
    return list(map(html.unescape, re.findall('"certificate" value="(.*?)"', response.text)))


def find_links(response):
    return re.findall(r'href="(/settings\?cluster=[^"]+)#cluster"', response.text)


def test_only_cluster_needs_no_selector(tmp_path):
    _, browser = open_dashboard(tmp_path, "office")
    response = browser.get("/settings")

    assert find_links(response) == []
    assert find_revocable(response) == ["office"]
    assert 'name="confirmation" required' in response.text
    assert re.findall(r'name="node" value="(\d)"', response.text) == ["1", "2"]
    assert "/act/forget" not in response.text


def test_old_link_does_not_lead_to_another_cluster(tmp_path):
    _, browser = open_dashboard(tmp_path, "office")
    response = browser.get("/settings?cluster=removed")

    assert find_revocable(response) == []
    assert "no such cluster" in response.text


@pytest.mark.parametrize("name", ['"><i>`a`{{ 1 }}', "a&b+c #%41", "../.."])
@pytest.mark.slow
def test_selector_leads_to_a_cluster_with_any_name(tmp_path, name):
    _, browser = open_dashboard(tmp_path, name, "office")
    start = browser.get("/settings")
    chosen = browser.get(find_links(start)[0])

    assert find_revocable(start) == []
    assert find_revocable(chosen) == [name]
    assert "<i>" not in chosen.text
    assert "&lt;bdi" not in chosen.text


def test_search_reaches_clusters_without_a_link(tmp_path):
    _, browser = open_dashboard(tmp_path, "web", *(f"{number}-web" for number in range(10, 30)))

    assert len(find_links(browser.get("/settings"))) == MAX_OFFERED_CLUSTERS
    assert find_revocable(browser.get("/settings?q=29-W")) == ["29-web"]
    assert find_revocable(browser.get("/settings?q=web")) == ["web"]


def test_offline_cluster_can_be_removed_or_revoked(tmp_path):
    dashboard, browser = open_dashboard(tmp_path, "office")
    views = dashboard.context.live_state.clusters
    views["office"] = replace(views["office"], cluster=None)
    assert "/act/forget" in browser.get("/settings").text
    assert find_revocable(browser.get("/settings")) == ["office"]


@pytest.mark.parametrize(
    ("endpoint", "text"), [("*:5443", "Reconnect <bdi>office</bdi>"), ("off", "first turn on")]
)
def test_reconnecting_needs_enrolment(tmp_path, endpoint, text):
    dashboard = create_dashboard(
        tmp_path, build_cluster(name="office"), enroll_ssh="off", enroll_https=endpoint
    )
    browser = TestClient(make_app(dashboard.context))
    log_in(browser, dashboard)

    assert text in browser.get("/settings").text


def test_reader_gets_no_form(tmp_path):
    _, browser = open_dashboard(tmp_path, "office")
    browser.cookies.clear()
    assert "<form" not in browser.get("/settings").text


def test_chosen_cluster_has_a_tab_in_a_long_list(tmp_path):
    _, browser = open_dashboard(tmp_path, *(f"site{number:02}" for number in range(30)))
    assert "/settings?cluster=site29" in find_links(browser.get("/settings?cluster=site29"))
    assert "?cluster=site21&amp;q=site2#" in browser.get("/settings?q=site2").text


@pytest.mark.parametrize(
    ("path", "status_path"),
    [
        ("/clusters/zulu", "/"),
        ("/history?cluster=zulu", "/clusters/zulu"),
        ("/settings?q=zu", "/clusters/zulu"),
        ("/certificates?cluster=zulu", "/clusters/zulu"),
    ],
)
@pytest.mark.sample("/clusters/zulu-/")
def test_navigation_stays_on_the_chosen_cluster(tmp_path, path, status_path):
    _, browser = open_dashboard(tmp_path, "alpha", "zulu")
    navigation = browser.get(path).text.partition('id="pages"')[2].partition("</nav>")[0]
    expected = [status_path, "/history?cluster=zulu", "/settings?cluster=zulu", "/help/"]
    assert re.findall('href="(.+?)"', navigation) == expected
