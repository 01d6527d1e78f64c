"""Bodies of POST /take-over from a client with a valid certificate. `joining.py` covers others.

Each input is one body per line, sent to an arbitrator at which node 2 waits for the lost node 1.
Every body gets a short response, only `confirm` moves the vote, and only `done` sets the mark.
"""

import asyncio
import json
import tempfile
from contextlib import AsyncExitStack
from functools import cache
from http import HTTPStatus
from pathlib import Path

from tests.stress.fuzz.engine import Target
from tests.stress.fuzz.loop import Loop
from tests.stress.fuzz.mutate import dictionary_mutator
from tests.support.fakes.world import VotingWorld, make_cluster_record, ring
from tests.support.samples.ha_pairs import settings_with_ha_guests
from tests.support.take_over_client import build_body
from tests.unit.arbitrator.control.helpers import run_control_server
from thirdvote.common.http.http_connection import HttpError
from thirdvote.core.voting.interface import RecoveredState
from thirdvote.enrolment import take_over
from thirdvote.types import ClusterName, Vote

MAX_BODIES = 20
MAX_RESPONSE_CHARACTERS = 2_000


class _Harness:
    """A real control socket, whose voting state is replaced for each input."""

    def __init__(self):
        self.loop = Loop()
        self._directory = tempfile.TemporaryDirectory(prefix="thirdvote-fuzz-")
        self._stack = AsyncExitStack()
        self._control = self.loop.run(
            self._stack.enter_async_context(run_control_server(Path(self._directory.name)))
        )

    def reset(self):
        world = VotingWorld(
            settings_with_ha_guests(True),
            RecoveredState(1000.0, {ClusterName(b"c"): make_cluster_record(1, ring=14)}),
        )
        node2 = world.join(2, 1, 2)
        node2.membership(ring(2, 18), 2)
        world.pass_time(300.0)
        node2.echo()
        server = self._control.server
        server.voting = world.state_machine
        server.now = lambda: world.now
        server.feed = world.step
        return world

    def post(self, body):
        return self.loop.run(
            asyncio.to_thread(
                take_over.handle_request, self._control.path, "c", body, "192.0.2.2:4000"
            )
        )


_get_harness = cache(_Harness)


def run(data):
    """Send each line as a request body, and check the response, the vote and the mark."""
    harness = _get_harness()
    world = harness.reset()
    accepted_steps = set()
    for body in data.split(b"\n")[:MAX_BODIES]:
        status, text = _send(harness, body)
        assert status in (HTTPStatus.OK, HTTPStatus.BAD_REQUEST, HTTPStatus.CONFLICT)
        assert len(text) < MAX_RESPONSE_CHARACTERS
        assert text.replace("\n", "").isprintable()
        if status is HTTPStatus.OK:
            accepted_steps.add(json.loads(body)["step"])
        assert (world.votes()[2] is Vote.ACK) == ("confirm" in accepted_steps)
        assert world.snapshot().marked == ("done" in accepted_steps)


def _send(harness, body):
    try:
        response = harness.post(body)
    except HttpError as error:
        return error.status, error.with_hint
    return response.status, response.body.decode()


def seeds():
    """Return valid bodies, alone and in sequence, and two malformed ones."""
    bodies = [build_body(step) for step in take_over.STEPS]
    extremes = [build_body("confirm", node=1), build_body("confirm", began_s=take_over.MAX_BEGAN_S)]
    return [
        *bodies,
        *extremes,
        b"\n".join(bodies * 2),
        b"\n".join(reversed(bodies)),
        b"[]",
        b"\xff",
    ]


WORDS = (
    *(b'"step"', b'"node"', b'"began_s"', b'"check"', b'"confirm"', b'"done"', b'"cluster"'),
    *(b"{", b"}", b"[", b"]", b":", b",", b'"', b"\n", b"null", b"true", b"-1", b"0", b"1", b"2"),
    *(b"1e999", b"NaN", b"9" * 5_000, b'"\\ud800"', b'"\\u001b"', b"[" * 2_000),
)

TARGET = Target(run, seeds, dictionary_mutator(WORDS))
