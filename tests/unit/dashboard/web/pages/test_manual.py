"""Tests for the manual under /help/."""

import re
from functools import cache
from html import unescape
from urllib.parse import urldefrag, urljoin

import pytest
from starlette.testclient import TestClient

from tests.style.tree import PACKAGE, ROOT
from tests.support.html_text import extract_text_lines
from tests.support.servers.dashboard import create_dashboard
from thirdvote.api.shapes import ManualSection
from thirdvote.dashboard.web.app import make_app
from thirdvote.dashboard.web.pages.manual_markdown import load_page
from thirdvote.explain.advice import manual

ORIGIN = "https://example.com"
PAGES = ["CHANGELOG", *sorted(path.stem for path in (ROOT / "docs").glob("*.md"))]


def make_browser(directory, url=ORIGIN, **settings):
    dashboard = create_dashboard(directory, dashboard_url=url, **settings)
    browser = TestClient(make_app(dashboard.context), url)
    browser.follow_redirects = False
    return browser


def find_dead_links(browser, links):
    fetch = cache(browser.get)
    return [
        f"{url}#{anchor}"
        for url, anchor in sorted(map(urldefrag, links))
        if fetch(url).status_code != 200 or (anchor and f' id="{anchor}"' not in fetch(url).text)
    ]


@pytest.mark.parametrize("base", [ORIGIN, f"{ORIGIN}/thirdvote"])
@pytest.mark.sample("https://example.com/thirdvote")
def test_every_link_anchor_and_image_resolves(tmp_path, base):
    browser = make_browser(tmp_path, base)
    links = set()
    for page in ("", *PAGES):
        url = f"{base}/help/{page}"
        _, _, main = browser.get(url).text.partition("<main")
        links.update(urljoin(url, link) for link in re.findall(r' (?:href|src)="(.*?)"', main))
    local_links = {link for link in links if link.startswith(ORIGIN)}

    assert {f"{base}/help/CHANGELOG", f"{base}/help/images/enrol.png"} <= local_links
    assert all(link.startswith(f"{base}/help/") for link in local_links)
    assert find_dead_links(browser, local_links) == []


def test_steps_link_to_existing_sections(tmp_path):
    sections = [value for value in vars(manual).values() if isinstance(value, ManualSection)]
    links = [f"/help/{section.path}" for section in sections]
    assert links
    assert find_dead_links(make_browser(tmp_path), links) == []


def test_dashboard_links_to_existing_sections(tmp_path):
    links = {
        link
        for path in (*PACKAGE.rglob("*.html"), *PACKAGE.rglob("*.py"))
        for link in re.findall(r"/help/[\w#-]*", path.read_text(encoding="utf-8"))
    }
    assert links
    assert find_dead_links(make_browser(tmp_path), links) == []


@pytest.mark.parametrize("page", PAGES)
def test_page_shows_no_markup(tmp_path, page):
    html = make_browser(tmp_path).get(f"/help/{page}").text
    prose = re.sub(r"<(code|pre).*?</\1>", "", html, flags=re.DOTALL)
    ids = re.findall(r' id="(.*?)"', html)

    assert [line for line in extract_text_lines(prose) if re.search(r"<!--|\|-|]\(|`", line)] == []
    assert ' style="' not in html
    assert len(ids) == len(set(ids))


@pytest.mark.parametrize(
    ("link", "source_file"),
    [
        ("../bench/README.md#method", "bench/README.md"),
        ("contributing/glossary.md#voting", "docs/contributing/glossary.md"),
        ("docs/contributing/glossary.md", "docs/contributing/glossary.md"),
    ],
)
def test_link_that_leaves_the_manual_names_its_file(tmp_path, link, source_file):
    file = tmp_path / "page.md"
    file.write_text(f"# Title\n[Label]({link})\n", encoding="utf-8")
    assert f"<p>Label ({source_file} in the source)</p>" in load_page(file).html


@pytest.mark.parametrize("stands_by", [False, True])
def test_manual_needs_no_login_and_reveals_no_state(tmp_path, stands_by):
    expected = make_browser(tmp_path).get("/help/recovery").text
    dashboard = create_dashboard(
        tmp_path, dashboard_url=ORIGIN, dashboard_access="token", stands_by=stands_by
    )
    dashboard.context.live_state.status = None
    visitor = TestClient(make_app(dashboard.context), ORIGIN)

    assert visitor.get("/help/recovery").text == expected
    assert visitor.get("/").status_code != 200


@pytest.mark.parametrize("name", ["nowhere", "images", "..%2FREADME", "..%2Fsettings", "a%00"])
def test_only_the_manual_is_public(tmp_path, name):
    visitor = make_browser(tmp_path, dashboard_access="token")
    assert visitor.get(f"/help/{name}").status_code == 404


@pytest.mark.parametrize("stands_by", [False, True])
@pytest.mark.parametrize("prefix", ["", "/thirdvote"])
def test_help_without_a_slash_redirects(tmp_path, prefix, stands_by):
    visitor = make_browser(tmp_path, ORIGIN + prefix, dashboard_access="token", stands_by=stands_by)
    assert visitor.get("/help").headers["Location"] == f"{prefix}/help/"


@pytest.mark.parametrize(
    ("language", "block", "copied"),
    [
        ("console", "node1# a   # first\noutput\n$ b '<i> #'", ["a", "b '<i> #'"]),
        ("console", "# a \\\n    b\n# c", ["a \\\n    b", "c"]),
        ("console", "one# cat << END\n# a\nEND\none# b", ["cat << END\n# a\nEND", "b"]),
        ("console", "node1# curl …", []),
        ("toml", "# a\nb = 1", ["# a\nb = 1"]),
        ("text", "output", []),
    ],
)
def test_copy_buttons_omit_prompts_and_output(tmp_path, language, block, copied):
    file = tmp_path / "page.md"
    file.write_text(f"# Title\n```{language}\n{block}\n```\n", encoding="utf-8")
    texts = re.findall(r">([^<]*)</pre>\s*<button", load_page(file).html)
    assert list(map(unescape, texts)) == copied
