"""Tests for storing the details of an event, and for reading them back."""

import pytest

from thirdvote.core.model import event_details
from thirdvote.core.model.event_details import NO_DETAILS, DisconnectKind, EventDetails
from thirdvote.core.model.events import LogEvent, event_from_json
from thirdvote.types import LogLevel


@pytest.mark.parametrize("quorate", [True, False, None])
def test_quorum_report_survives_storage(quorate):
    stored = event_details.serialize(EventDetails(quorate=quorate))
    assert event_details.deserialize(stored).quorate is quorate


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
    assert event_details.deserialize(stored) == NO_DETAILS
