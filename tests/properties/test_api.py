"""Check the API against its OpenAPI document with valid and invalid schemathesis requests."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, given, settings

from tests.support.servers.dashboard import NOW, FakeHistoryStore, create_dashboard
from thirdvote.api.shapes import Event, Gap, Level, RoundTrip
from thirdvote.dashboard.access.credentials import create_write_token
from thirdvote.dashboard.state.arbitrator_client import AsyncControlClient
from thirdvote.dashboard.state.change_feed import ChangeFeed
from thirdvote.dashboard.web.app import make_app

# The number of valid and of invalid requests for each operation.
REQUESTS_PER_MODE = 2

FEED_IDLE_TIMEOUT_S = 0.05

_read_forever = ChangeFeed.read

VALIDITY = {"valid_from": NOW, "valid_until": NOW}
CERTIFICATE = {
    "subject": "CN=a",
    "issuer": "CN=b",
    "serial_number": "1",
    "fingerprint_sha256": "0",
    **VALIDITY,
}
WINDOW = {
    "window": 1,
    "cluster": None,
    "taken_by": None,
    "done": False,
    "replace": False,
    "lasting": True,
    "until": None,
    "signed": 0,
    "keys": 0,
}
# The replies of the control sockets, by command.
CONTROL_REPLIES: Mapping[str, dict[str, Any]] = {
    "status": {
        "status": {
            "certificates": {"server": CERTIFICATE},
            "ssh": {"listen": "port 22", "problem": None, "windows": [WINDOW]},
            "https": {"listen": None, "problem": "in use", "open_tokens": 1},
        }
    },
    "open": {
        "window": WINDOW,
        "password": "a b c",
        "address": "192.0.2.20",
        "port": 22,
        "host_keys": {"ED25519": "SHA256:a"},
    },
    "close": {"closed": [WINDOW]},
    "token": {
        "url": "https://192.0.2.20/",
        "cluster": "office",
        "until": NOW,
        "replace": False,
        "address_guessed": True,
    },
    "snapshot": {"snapshot": {"clusters": []}},
    "release": {"released": [2]},
    "may-be-off": {"may_be_off": [2]},
    "forget-arbitrator": {},
    "dismiss": {},
    "revoke": {
        "revoked": [{"serial_number": "1", "cluster": "office", "valid_until": NOW}],
        "ended": None,
    },
    "certificates": {
        "certificates": [
            {
                **CERTIFICATE,
                "authority": "b",
                "cluster": "office",
                "node": 1,
                "address": "192.0.2.1:5",
            }
        ]
    },
}

HISTORY = FakeHistoryStore(
    known=[Event(id=1, time=NOW, level=Level.WARNING, event="refused", text="sent away")],
    gaps=(Gap(since=NOW, until=NOW, because="it did not run"),),
    trips=(RoundTrip(time=NOW, node=1, shortest_s=0.1, mean_s=0.2, longest_s=0.3),),
)


@pytest.mark.slow
def test_api_matches_openapi_document(tmp_path, monkeypatch):
    import schemathesis  # Takes seconds to import.

    async def fake_request(_, request):
        return CONTROL_REPLIES[request["command"]]

    monkeypatch.setattr(AsyncControlClient, "request", fake_request)
    monkeypatch.setattr(ChangeFeed, "read", _read_until_idle)
    dashboard = create_dashboard(tmp_path, history=HISTORY, dashboard_access="token")
    app = make_app(dashboard.context)
    headers = {"Authorization": f"Bearer {create_write_token(tmp_path)}"}
    schema = schemathesis.openapi.from_asgi("/api/v1/openapi.json", app, headers=headers)

    checked = []
    for result in schema.get_all_operations():
        # Errors in the document are raised here.
        operation = result.ok()  # type: ignore[union-attr]
        has_input = operation.body or list(operation.iter_parameters())
        for mode in schemathesis.GenerationMode:
            # A request without a body or parameters cannot be made invalid.
            if mode.is_positive or has_input:
                _send_and_validate(operation.as_strategy(generation_mode=mode), headers)
                checked.append((operation.label, mode))

    assert len(checked) > 10


async def _read_until_idle(self, after, begins_with_state):
    """Read the change feed until it is idle. The real feed never ends."""
    reading = _read_forever(self, after, begins_with_state)
    with suppress(TimeoutError, StopAsyncIteration):
        while True:
            yield await asyncio.wait_for(anext(reading), FEED_IDLE_TIMEOUT_S)


def _send_and_validate(cases, headers):
    """Send requests from the `cases` strategy, and check each response against the document."""

    @settings(
        max_examples=REQUESTS_PER_MODE,
        derandomize=True,
        database=None,
        deadline=None,
        phases=[Phase.generate],
        suppress_health_check=[*HealthCheck],
    )
    @given(case=cases)
    def validate(case):
        case.call_and_validate(headers=headers)

    validate()
