"""Tests for formatting times, names and sentences on the dashboard."""

from datetime import UTC, datetime
from urllib.parse import unquote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from thirdvote.core.model.durations import duration
from thirdvote.core.model.node_names import format_count
from thirdvote.dashboard.names import cluster_path, resolve_cluster_key, truncate
from thirdvote.dashboard.web.pages.text import format_utc, milliseconds, prose, sentence

UNUSUAL_NAMES = [
    "",
    ".",
    "..",
    "~",
    "~office",
    "a/b",
    "a?b#c",
    "%2F",
    "<b>",
    "\u202eoffice",
    "x" * 65_535,
    "ü",
]


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (None, "unlimited"),
        (0.0, "0 s"),
        (0.55, "0.6 s"),
        (9.96, "10 s"),
        (45.2, "45 s"),
        (60, "1 min"),
        (3_700, "1 h 1 min"),
        (90_061, "1 d 1 h"),
    ],
)
def test_duration(seconds, text):
    assert duration(seconds) == text


def test_milliseconds():
    assert milliseconds(None) == "not measured yet"
    assert milliseconds(0.0012) == "1.2 ms"
    assert milliseconds(1.5) == "1,500 ms"


def test_time_is_converted_to_utc():
    assert format_utc("2026-01-31T13:00:00.123+01:00") == "2026-01-31 12:00:00 UTC"


def test_count_has_plural_and_separator():
    assert format_count(1, "node") == "1 node"
    assert format_count(1_000, "node") == "1,000 nodes"


def test_long_and_invisible_names_stay_readable():
    assert truncate("a" * 50 + "b" * 65_000, 20) == "a" * 14 + "…" + "b" * 5
    assert truncate("office") == "office"
    assert truncate("") == '""'
    assert truncate("\u202egnp.exe\n") == "\\u202egnp.exe\\n"


@pytest.mark.parametrize(
    ("clause", "html"),
    [
        ("node 2 is offline; node 1 keeps running", "Node 2 is offline; node 1 keeps running."),
        ("quorum.device.timeout: 1250 shortens it", "quorum.device.timeout: 1250 shortens it."),
        ("it's off", "It&#39;s off."),
        ("see `ca list`", "See <code>ca list</code>"),
        ("then delete it: rm /data/a.old", "Then delete it: <code>rm /data/a.old</code>"),
        ("free up space: df -i '/my data'", "Free up space: <code>df -i &#39;/my data&#39;</code>"),
        ("it failed: docker is not installed", "It failed: docker is not installed."),
        ("", ""),
    ],
)
def test_clause_becomes_a_sentence(clause, html):
    assert sentence(clause) == html


def test_quotes_in_a_header_do_not_stall_the_page():
    """The error about an unknown host name quotes a header, before any login."""
    assert "<code>" not in sentence("unknown: rm " + '""' * 2_000 + ", sorry")


def test_node_name_is_not_capitalized():
    html = sentence("alpha is offline; beta keeps running", names={1: "beta", 2: "alpha"})
    assert html == "alpha is offline; beta keeps running."


def test_prose_is_escaped_and_marks_up_commands():
    assert prose("<b> `enroll open` & so on") == "&lt;b&gt; <code>enroll open</code> &amp; so on"


def test_commands_are_adapted_to_container(monkeypatch):
    assert prose("`thirdvote status`") == "<code>thirdvote status</code>"
    monkeypatch.setenv("container", "oci")
    assert prose("`thirdvote status`") == "<code>docker exec -it thirdvote thirdvote status</code>"
    assert prose("`thirdvote tune` on a node") == "<code>thirdvote tune</code> on a node"


def test_local_clock_times_get_a_date():
    before_midnight = datetime(2026, 1, 31, 23, 59, 50).astimezone()
    expected = datetime(2026, 2, 1, 0, 0, 10).astimezone().astimezone(UTC)

    html = prose("waits until 00:00:10 for node 1", before_midnight.isoformat())

    start_tag = f'<time datetime="{expected.isoformat()}" data-show="time">'
    assert f"until {start_tag}{expected:%Y-%m-%d %H:%M:%S} UTC</time> for" in html


@pytest.mark.parametrize(
    "text",
    [
        "until 2026-01-31 12:00:10 UTC",
        "at 2026-01-31T12:00:10+00:00",
        "ring 10:20:30:40",
        "at 29:00:00",
    ],
)
def test_text_that_resembles_a_clock_time_is_unchanged(text):
    assert prose(text, "2026-01-31T12:00:00+00:00") == text


def resolve_via_url(name, names):
    return resolve_cluster_key(unquote(cluster_path(name).removeprefix("/clusters/")), names)


@given(st.text(max_size=300) | st.sampled_from(UNUSUAL_NAMES), st.lists(st.text(max_size=300)))
@pytest.mark.slow
def test_every_cluster_is_found_by_its_path(name, others):
    assert resolve_via_url(name, [*others, name]) == name


@pytest.mark.parametrize("name", UNUSUAL_NAMES)
def test_unusual_names_have_short_unique_paths(name):
    assert len(cluster_path(name)) < 2_000
    assert [other for other in UNUSUAL_NAMES if cluster_path(other) == cluster_path(name)] == [name]


def test_unknown_paths_are_not_found():
    assert resolve_cluster_key("office", ["shop"]) is None
    assert resolve_cluster_key("~00", ["shop", ""]) is None
