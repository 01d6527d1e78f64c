"""Tests for storing the details of an event, and for reading them back."""

import pytest

from thirdvote.core.model import event_details
from thirdvote.core.model.event_details import NO_DETAILS, DisconnectKind, EventDetails
from thirdvote.core.model.events import LogEvent, event_from_json
from thirdvote.types import LogLevel


@pytest.mark.parametrize("quorate", [True, False, None])
def test_quorum_report_survives_storage(quorate):
    stored = event_details.serialize(EventDetails(quorate=quorate))
    assert event_details.from_stored_event("quorum", "", stored).quorate is quorate


def test_json_event_says_that_a_node_is_inquorate():
    event = LogEvent(LogLevel.INFO, "quorum", "has no quorum", details=EventDetails(quorate=False))
    assert event.as_json()["fact"] == {"quorate": False}
    assert event_from_json(event.as_json(), at=0.0) == event


def test_unset_details_are_omitted():
    details = EventDetails(disconnect_kind=DisconnectKind.KILLED, silent_s=0.0001)
    assert event_details.serialize(details) == '{"ending":"killed"}'


@pytest.mark.parametrize(
    "stored",
    ["{", "[]", '{"ending": "melted", "silent_s": -1, "members": "all", "quorate": 0, "why": 5}'],
    ids=["not JSON", "not an object", "invalid fields"],
)
def test_unreadable_details_are_ignored(stored):
    assert event_details.from_stored_event("left", "is gone: end of stream", stored) == NO_DETAILS


@pytest.mark.parametrize(
    ("text", "disconnect_kind", "silent_s"),
    [
        ("is gone: silent for 12.5 s", DisconnectKind.SILENT, 12.5),
        ("is gone: it closed the connection", DisconnectKind.STOPPED, 0.0),
        ("is gone: end of stream", DisconnectKind.KILLED, 0.0),
        ("is gone: no route to host", DisconnectKind.SILENT, 0.0),
        ("was replaced", None, 0.0),
    ],
)
def test_disconnect_from_version_0_1_is_read_from_text(text, disconnect_kind, silent_s):
    details = event_details.from_stored_event("left", text, None)
    assert details == EventDetails(disconnect_kind=disconnect_kind, silent_s=silent_s)
