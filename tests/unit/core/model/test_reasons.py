"""Tests for formatting and serializing reasons."""

import json

import pytest

from tests.support.fakes.world import format_plain_reason
from thirdvote.core.model.event_details import EventDetails
from thirdvote.core.model.events import LogEvent
from thirdvote.core.model.reasons import (
    Reason,
    ReasonCode,
    as_json,
    convert_times,
    free_text_reason,
    from_json,
    is_equivalent,
    make_reason,
)
from thirdvote.explain.phrases.reasons import (
    find_remedy,
    format_reason,
    format_with_remedy,
    render_event,
)
from thirdvote.types import LogLevel, NodeId

SILENT = Reason(ReasonCode.SILENT, since=3.0)


def full_reason(code):
    """Return a reason with every field that a sentence can use."""
    return Reason(
        code,
        nodes=(NodeId(2),),
        figures=(1, 2, 0),
        since=3.0,
        until=4.0,
        detail="details",
        parts=(SILENT, free_text_reason("b"), free_text_reason("c"), free_text_reason("d")),
    )


@pytest.mark.parametrize("code", ReasonCode)
def test_every_reason_has_a_sentence(code):
    text = format_plain_reason(full_reason(code))
    assert text.strip()
    assert "{" not in text


@pytest.mark.parametrize("code", ReasonCode)
def test_every_sentence_uses_node_names(code):
    text = format_reason(full_reason(code), {2: "pve2"}, str)
    assert "node 2" not in text


def test_hint_can_come_from_nested_reason():
    reason = make_reason(
        ReasonCode.ERROR_SENT,
        Reason(ReasonCode.HEARTBEAT, detail="invalid heartbeat"),
        figures=(13,),
    )
    hint, _ = find_remedy(reason)
    assert "quorum.device.timeout" in hint
    assert format_with_remedy(reason, {}, str).startswith(
        "answered with error 13: invalid heartbeat (hint: set quorum.device.timeout in"
    )


@pytest.mark.parametrize("code", ReasonCode)
def test_json_round_trip(code):
    reason = full_reason(code)
    serialized = json.dumps(as_json(reason))
    assert from_json(json.loads(serialized)) == reason


@pytest.mark.parametrize(
    "corrupt",
    [
        None,
        [],
        "silent",
        {},
        {"why": "of-a-later-version"},
        {"why": ["silent"]},
        {"why": "silent", "nodes": 3},
        {"why": "silent", "nodes": ["1"]},
        {"why": "silent", "figures": [True]},
        {"why": "silent", "since": "now"},
        {"why": "silent", "since": float("nan")},
        {"why": "silent", "until": 1e300},
        {"why": "silent", "detail": 1},
        {"why": "vote", "parts": [{"why": "?"}]},
        {"why": "vote", "parts": [{"why": "silent"}] * 100},
        {"why": "vote", "parts": {}},
    ],
)
def test_corrupt_reason_is_dropped(corrupt):
    assert from_json(corrupt) is None


@pytest.mark.parametrize(
    "code", ["vote", "too-few", "waits-for", "higher-score", "heuristics-differ"]
)
def test_event_with_incomplete_reason_keeps_its_text(code):
    event = LogEvent(
        LogLevel.INFO, "changed", "as it was", details=EventDetails(reason=from_json({"why": code}))
    )
    assert render_event(event, {}, str).text == "as it was"


def test_event_is_formatted_with_current_node_names():
    reason = make_reason(ReasonCode.NO_VOTE, Reason(ReasonCode.OLD_RING, nodes=(NodeId(2),)))
    event = LogEvent(
        LogLevel.INFO,
        "vote-sent",
        "no vote: node 2 has not reported the new ring yet",
        node=1,
        details=EventDetails(reason=reason),
    )
    formatted = render_event(event, {1: "pve1", 2: "pve2"}, str)

    assert formatted.text == "no vote: pve2 has not reported the new ring yet"
    assert formatted.node_name == "pve1"


def test_deeply_nested_reason_is_dropped():
    deep = as_json(SILENT)
    for _ in range(100):
        deep = {"why": "vote", "parts": [deep]}
    assert from_json(deep) is None


def test_slightly_shifted_wait_is_equivalent():
    def wait_for(node_id, until):
        blocker = Reason(
            ReasonCode.WAITS_FOR, nodes=(NodeId(node_id),), until=until, parts=(SILENT,)
        )
        return make_reason(ReasonCode.HELD_BACK, blocker)

    wait = wait_for(1, until=9.0)

    assert is_equivalent(wait, wait_for(1, until=9.4))
    assert not is_equivalent(wait, wait_for(1, until=11.0))
    assert not is_equivalent(wait, wait_for(2, until=9.0))
    assert not is_equivalent(wait, None)


def test_times_convert_to_another_clock():
    converted = convert_times(
        make_reason(ReasonCode.VOTE_EXPIRED, SILENT), lambda time: time + 1_000
    )
    assert converted.parts[0].since == 1_003.0


def test_infinite_time_converts_to_none():
    converted = convert_times(Reason(ReasonCode.WAITS_FOR, until=float("inf")), float)
    assert converted.until is None


@pytest.mark.parametrize("code", [ReasonCode.ALGORITHM_DIFFERS, ReasonCode.TIE_BREAKER_DIFFERS])
def test_changed_device_setting_needs_daemon_restart(code):
    assert "restart corosync-qdevice on every node" in code.hint


def test_enroll_hints_use_replace_option():
    """The hint must work while an existing certificate holds the cluster name."""
    hints = [code.hint for code in ReasonCode if "enroll open" in code.hint]
    assert hints
    assert all("`thirdvote enroll open --replace`" in hint for hint in hints)
