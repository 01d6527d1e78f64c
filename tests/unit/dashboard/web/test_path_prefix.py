"""Tests for serving the dashboard under a path prefix, behind a shared reverse proxy."""

import re

import pytest
from starlette.testclient import TestClient

from tests.support.servers.dashboard import create_dashboard, follow_cookie_check, log_in
from thirdvote.dashboard.access import credentials
from thirdvote.dashboard.web.app import make_app

PREFIX = "/thirdvote"


@pytest.fixture
def browser(tmp_path):
    """Return a client that sends what the proxy forwards for a logged-in browser."""
    dashboard = create_dashboard(tmp_path, dashboard_url=f"https://example.com{PREFIX}")
    app = make_app(dashboard.context)
    browser = TestClient(app, f"https://example.com{PREFIX}")
    log_in(browser, dashboard)
    cookies = "; ".join(f"{name}={value}" for name, value in browser.cookies.items())
    # The proxy forwards the cookies, however it rewrites the path.
    proxy = TestClient(app, headers={"Cookie": cookies})
    proxy.follow_redirects = False
    return proxy


@pytest.mark.parametrize(
    "forwarded_prefix", [PREFIX, ""], ids=["the proxy keeps the path", "the proxy removes it"]
)
def test_every_link_has_the_prefix(browser, forwarded_prefix):
    for page in ("/", "/clusters/office", "/events", "/enrol", "/settings", "/nowhere", "/logout"):
        response = browser.get(f"{forwarded_prefix}{page}", headers={"Accept": "text/html"})
        links = re.findall(r' (?:href|src|action)="([^"]*)"', response.text)
        assert len(links) > 3

        absolute_links = [link for link in links if link.startswith("/")]
        assert all(link.startswith(f"{PREFIX}/") for link in absolute_links)
        assert int(response.headers["content-length"]) == len(response.content)


def test_redirects_keep_the_prefix(browser):
    assert browser.get(f"{PREFIX}/login?next=/events").headers["location"] == f"{PREFIX}/events"
    for path in (f"{PREFIX}/events", PREFIX, f"{PREFIX}?page=2"):
        assert browser.get(f"{PREFIX}/login", params={"next": path}).headers["location"] == path


def test_bare_prefix_serves_overview(browser):
    assert browser.get(PREFIX).text.count("</h1>") == 1
    assert browser.get(f"{PREFIX}/api/v1/clusters").json()


def make_prefixed_dashboard(directory, url):
    """Return a dashboard at `url`, a browser without cookies, and the read token."""
    dashboard = create_dashboard(directory, dashboard_access="token", dashboard_url=url)
    token = credentials.ensure_token(directory)
    browser = TestClient(make_app(dashboard.context), url, headers={"Accept": "text/html"})
    browser.follow_redirects = False
    return dashboard, browser, token


@pytest.mark.parametrize("path", [PREFIX, "/a/b-c", "/~anna", "/%C3%BCber%20uns"])
@pytest.mark.parametrize("end", ["", "/"])
@pytest.mark.sample("-/~anna")
def test_cookies_are_scoped_to_prefix(tmp_path, path, end):
    url = f"https://example.com{path}"
    dashboard, browser, token = make_prefixed_dashboard(tmp_path, url)

    response = browser.get(f"{url}{end}?token={token}")
    assert response.headers["location"].startswith(path)
    assert browser.get(f"{url}{end}").status_code == 200

    # The browser now has one cookie for reading, and one for the session.
    csrf = log_in(browser, dashboard)
    assert [cookie.path for cookie in browser.cookies.jar] == [path, path]
    assert "cookie" not in browser.get("https://example.com/other").request.headers

    response = browser.post(f"{url}/logout", data={"csrf": csrf})
    assert response.status_code == 303
    assert not browser.cookies


def test_host_wide_cookie_is_replaced(tmp_path):
    """Such a cookie comes from an older version, or from before the prefix was configured."""
    _, browser, token = make_prefixed_dashboard(tmp_path, f"https://example.com{PREFIX}")
    browser.cookies.set("thirdvote-look", token, domain="example.com", path="/")
    response = browser.get(f"https://example.com{PREFIX}/events?since=1")

    assert response.status_code == 303
    assert follow_cookie_check(browser, response) == f"{PREFIX}/events?since=1"
    assert browser.get(f"https://example.com{PREFIX}/events").status_code == 200
    assert [cookie.path for cookie in browser.cookies.jar] == [PREFIX]


def test_cookie_of_other_arbitrator_is_kept(tmp_path):
    _, browser, token = make_prefixed_dashboard(tmp_path, f"https://example.com{PREFIX}")
    browser.cookies.set("thirdvote-look", "of-the-other", domain="example.com", path="/")
    browser.get(f"https://example.com{PREFIX}/?token={token}")

    assert browser.get(f"https://example.com{PREFIX}/").status_code == 200
    assert {cookie.path for cookie in browser.cookies.jar} == {"/", PREFIX}
