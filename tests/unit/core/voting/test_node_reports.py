"""Tests for the rules by which a node's report changes its cluster's timeouts."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.samples.node_reports import build_node_report
from thirdvote.core.portable.reported_timeouts import ReportedTimeouts
from thirdvote.core.settings import Settings
from thirdvote.core.voting.node_reports import merge_node_report
from thirdvote.types import RingId

SETUP = ReportedTimeouts(5_000, 2_500, 30_000, False, config_version=4, proxmox=True)
PAIR = frozenset({1, 2})


def build_report(node, token, version=4, ring=8, timeout=2_500, **fields):
    values = (node, token, token * 6 // 5, timeout, version)
    return build_node_report(*values, ring=RingId(1, ring), **fields)


def merge(*reports, stored=SETUP, configured=PAIR):
    for report in reports:
        stored = merge_node_report(stored, report, configured, report.ring)
    return stored


def test_token_falls_only_when_every_node_has_lowered_it():
    one = merge(build_report(1, 1_000, version=5))
    assert one.token_ms == 5_000
    assert merge(build_report(2, 1_000, version=5), stored=one).token_ms == 1_000


@pytest.mark.parametrize(
    ("version", "ring", "present_ring", "token"),
    [
        (6, 8, 8, 1_000),
        (5, 9, 9, 1_000),
        (5, 8, 8, 9_000),
        (4, 9, 9, 9_000),
        (6, 7, 7, 9_000),
        (6, 9, 10, 9_000),
    ],
)
def test_lowering_needs_a_later_report_of_the_present_ring(version, ring, present_ring, token):
    stored = merge(build_report(1, 9_000, version=5), configured={1})
    report = build_report(1, 1_000, version, ring)
    assert merge_node_report(stored, report, {1}, RingId(1, present_ring)).token_ms == token


@pytest.mark.parametrize(("version", "token"), [(6, 5_000), (4, 9_000)])
def test_only_a_recent_configuration_removes_a_node(version, token):
    stored = merge(build_report(3, 9_000, version=5), configured={1, 2, 3})
    assert merge(build_report(1, 5_000, version), stored=stored).token_ms == token


def test_timeout_counts_only_once_nodes_report():
    assert Settings().get_policy(b"c", SETUP).told_timeout_ms == 0
    assert Settings().get_policy(b"c", merge(build_report(1, 5_000))).told_timeout_ms == 2_500


def test_report_without_setup_shortens_nothing():
    stored = merge(build_report(1, 1_000, sync_timeout_ms=1_000), stored=None)
    policy = replace(Settings().get_policy(b"c", stored), told_token_ms=None, told_timeout_ms=0)
    assert policy == Settings().get_policy(b"c")


TIMEOUTS = st.integers(1, 9).map(lambda seconds: seconds * 1_000)
CHANGES = st.tuples(st.sampled_from([1, 2]), TIMEOUTS, TIMEOUTS, TIMEOUTS, *[st.booleans()] * 3)


@settings(max_examples=100)
@given(st.lists(CHANGES, min_size=1, max_size=10), st.data())
def test_values_cover_the_latest_report_in_any_order(changes, data):
    stored = SETUP
    sent = []
    latest = {}
    version = 4
    ring = 8
    for node, token, timeout, sync_timeout, wait_for_all, is_new_version, is_new_ring in changes:
        version += is_new_version
        ring += is_new_ring
        fields = {"sync_timeout_ms": sync_timeout * 10, "wait_for_all": wait_for_all}
        sent.append(build_report(node, token, version, ring, timeout, **fields))
        for index in data.draw(st.lists(st.integers(0, len(sent) - 1), max_size=4)):
            report = sent[index]
            previous = stored
            stored = merge_node_report(stored, report, PAIR, RingId(1, ring))
            latest[report.node] = max(index, latest.get(report.node, 0))

            needed = [sent[newest] for newest in latest.values()]
            needed += [SETUP] if len(latest) < len(PAIR) else []
            assert stored.token_ms >= max(values.token_ms for values in needed)
            assert stored.timeout_ms >= max(values.timeout_ms for values in needed)
            assert stored.sync_timeout_ms == max(previous.sync_timeout_ms, report.sync_timeout_ms)
            assert stored.wait_for_all == (previous.wait_for_all or report.wait_for_all)
            assert (stored.direct, stored.proxmox) == (None, True)
