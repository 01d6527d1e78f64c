"""Tests for the SVG status badge that other pages embed, such as the notes in Proxmox VE."""

import re
from xml.etree import ElementTree

import pytest
from starlette.testclient import TestClient

from tests.support.samples.clusters import build_cluster, build_split_cluster
from tests.support.servers.dashboard import create_dashboard
from thirdvote.dashboard.access.credentials import Credentials, create_read_token
from thirdvote.dashboard.web.app import make_app
from thirdvote.dashboard.web.badge import build_markdown, derive_key

HOSTILE_NAME = "<img src=x onerror=alert(1)>\"'](x)"
PAGE = "https://192.0.2.20:5480"


def open_dashboard(directory, *clusters, **settings):
    """Return a dashboard that has a read token, and a browser for it."""
    create_read_token(directory)
    dashboard = create_dashboard(directory, *clusters, **settings)
    browser = TestClient(
        make_app(dashboard.context), base_url=PAGE, headers={"Host": "192.0.2.20:5480"}
    )
    return dashboard, browser


def extract_badge_url(note):
    (url,) = re.findall(r"\]\((https:[^)]*\.svg[^)]*)\)", note)
    return url


def badge_url(dashboard, cluster):
    """Return the URL of the badge in the Markdown note for a cluster."""
    token = Credentials(dashboard.context.data).token
    return extract_badge_url(build_markdown(PAGE, token, cluster))


def svg_texts(response):
    svg = ElementTree.fromstring(response.text)
    return [element.text for element in svg.iter("{http://www.w3.org/2000/svg}text")]


@pytest.mark.parametrize("name", ["office", "a b/c", HOSTILE_NAME, ".."])
def test_note_links_to_badge_of_its_cluster(tmp_path, name):
    dashboard, browser = open_dashboard(
        tmp_path, build_cluster(name=name), build_split_cluster(name="other")
    )
    response = browser.get(badge_url(dashboard, name))
    assert response.status_code == 200
    assert response.headers["content-type"] == "image/svg+xml"

    title, state = svg_texts(response)
    assert title.endswith(": healthy")
    assert state.startswith("survives the loss of either node · ")


def test_badge_is_embeddable_and_not_cached(tmp_path):
    dashboard, browser = open_dashboard(tmp_path)
    response = browser.get(badge_url(dashboard, "office"))
    assert response.headers["cross-origin-resource-policy"] == "cross-origin"
    assert response.headers["cache-control"] == "no-store"
    assert browser.get("/healthz").headers["cross-origin-resource-policy"] == "same-origin"


def test_key_grants_access_to_one_badge_only(tmp_path):
    dashboard, browser = open_dashboard(
        tmp_path, build_cluster(name="office"), build_cluster(name="attic")
    )
    key = derive_key(Credentials(dashboard.context.data).token, "office")

    other_cluster = browser.get(f"/badge/attic.svg?key={key}")
    unknown_cluster = browser.get(f"/badge/x.svg?key={key}")
    no_key = browser.get("/badge/office.svg")

    # The responses must not reveal which clusters exist.
    assert other_cluster.status_code == unknown_cluster.status_code == no_key.status_code == 404
    assert other_cluster.text == unknown_cluster.text == no_key.text
    assert other_cluster.headers == unknown_cluster.headers


def test_key_is_not_a_read_token(tmp_path):
    dashboard, browser = open_dashboard(tmp_path, dashboard_access="token")
    key = derive_key(Credentials(dashboard.context.data).token, "office")
    assert browser.get(f"/api/v1/clusters?token={key}").status_code == 401


def test_new_token_invalidates_badge_key(tmp_path):
    dashboard, browser = open_dashboard(tmp_path)
    url = badge_url(dashboard, "office")
    create_read_token(dashboard.context.data)
    assert browser.get(url).status_code == 404


def test_unknown_state_is_not_shown_as_healthy(tmp_path):
    dashboard, browser = open_dashboard(tmp_path)
    url = badge_url(dashboard, "office")
    dashboard.context.live_state.set_status(None)
    _title, state = svg_texts(browser.get(url))

    assert "its state is not known" in state


@pytest.mark.parametrize(
    "page",
    ["http://192.0.2.20:5480", "https://127.0.0.1:5480", "https://ADDRESS-OF-THIS-HOST:5480"],
)
def test_no_note_for_url_unusable_by_other_browsers(page):
    assert build_markdown(page, "token", "office") is None


def test_settings_page_contains_note(tmp_path):
    dashboard, browser = open_dashboard(tmp_path)
    page = browser.get("/settings?cluster=office").text.replace("&amp;", "&")
    assert extract_badge_url(page) == badge_url(dashboard, "office")


def test_badge_of_unknown_cluster_says_not_connected(tmp_path):
    dashboard, browser = open_dashboard(tmp_path)
    _, state = svg_texts(browser.get(badge_url(dashboard, "cellar")))
    assert state.startswith("not connected to the arbitrator")


def test_badge_of_unhealthy_cluster_names_the_problem(tmp_path):
    dashboard, browser = open_dashboard(tmp_path)
    _, state = svg_texts(browser.get(badge_url(dashboard, "attic")))
    assert state.startswith("node 2 is offline")
