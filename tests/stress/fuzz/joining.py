"""Fuzz the HTTPS enrolment service, with and without a valid token.

The invariants are:

- Every request gets a complete response, and none raises an exception.
- One token yields at most one certificate.
- A script that a node pipes into Python is thirdvote's own, and contacts only a plain address.

In a record, the action is the number of seconds that pass. The operand selects one of `PATHS` to
POST the payload to; with a larger operand, the payload is a raw request.
"""

from __future__ import annotations

import ast
import atexit
import json
import re
import tempfile
from base64 import b64encode
from dataclasses import dataclass, field
from functools import cache
from http import HTTPStatus
from pathlib import Path
from typing import Any

from tests.stress.fuzz.connection import serve_connection
from tests.stress.fuzz.engine import Target
from tests.stress.fuzz.loop import Loop
from tests.stress.fuzz.mutate import dictionary_mutator
from tests.stress.fuzz.records import Record, Scenario, parse, scenario_mutator, write
from tests.support.ports import free_port
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.enrolment_https import extract_join_url
from thirdvote.certificates import cluster_certificates, server_certificates, signing, tokens
from thirdvote.common.children.child_process import EventReporter
from thirdvote.common.children.enrolment_settings import EnrolmentSettings
from thirdvote.common.children.enrolment_sockets import open_socket
from thirdvote.common.net.accept_queue import AcceptQueue
from thirdvote.core.portable import join_url
from thirdvote.enrolment.context import EnrolmentContext
from thirdvote.enrolment.https import HttpsService
from thirdvote.enrolment.window_manager import WindowManager
from thirdvote.errors import UserError

RECEIPT = "a secret of the node"
PATHS = (
    "/check",
    "/enroll",
    "/keep",
    "/give-back",
    "/ca",
    "/",
    "/refused",
    "/nodes",
    "/join",
    "/take-over",
)


@dataclass(frozen=True)
class _FakeCaContext(EnrolmentContext):
    """A context whose fake CA stores nothing on disk, so no state grows across inputs."""

    certificate: bytes = b""
    signed: list[str] = field(default_factory=list)
    attempted: list[str] = field(default_factory=list)

    def sign(self, request, cluster_name, *, method, requested_by, replace=False, force=False):
        self.attempted.append(cluster_name)
        signing.validate_request(request, cluster_name)
        self.signed.append(cluster_name)
        return self.certificate

    def revoke(self, serial_number, reason):
        self.signed.pop()

    def revoke_others(self, cluster_name, serial_number, *, force):
        return True

    def notify_arbitrator(self, removed_cluster=None):
        raise UserError("there is none")


class _Harness:
    """The real HTTPS service with a manual clock."""

    def __init__(self):
        self.loop = Loop()
        self.directory = tempfile.TemporaryDirectory(prefix="thirdvote-fuzz-")
        server_certificates.ensure(Path(self.directory.name))
        self.request = b64encode(make_csr("office")).decode()
        certificate = cluster_certificates.sign(
            Path(self.directory.name),
            make_csr("office"),
            "office",
            issue_method="https",
            requester="fuzz",
            replace=False,
        )
        settings = EnrolmentSettings(
            data=self.directory.name, enroll_https=f"127.0.0.1:{free_port()}"
        )
        self.context = _FakeCaContext(
            settings,
            EventReporter("enrolment", lambda line: None, lambda: 0.0),
            certificate=certificate,
        )
        self.now = 0.0
        self.service = HttpsService(
            self.context, WindowManager(self.context, lambda: self.now, lambda: self.now)
        )
        self.loop.run(self.service.start(AcceptQueue(open_socket("https", settings))))
        atexit.register(lambda: self.loop.run(self.service.stop()))
        self.token = ""
        self.token_kind = (False, False)
        self.expires_at = 0.0

    def reset(self, replaces, has_window):
        """Ensure that there is one unused token that is valid for at least half an hour."""
        kind = (replaces, has_window)
        is_fresh = self.now + tokens.DEFAULT_TTL_S / 2 < self.expires_at
        if not self.context.attempted and self.token_kind == kind and is_fresh:
            return
        self.context.signed.clear()
        self.context.attempted.clear()
        self.now += 2 * tokens.RETENTION_S
        command = self.service.commands()["open" if has_window else "token"]
        reply = self.loop.run(
            command({"cluster": "office", "replace": replaces, "for_s": tokens.DEFAULT_TTL_S})
        )
        self.token = join_url.parse(extract_join_url(reply["join_command"])).token.text
        self.token_kind = kind
        self.expires_at = self.now + tokens.DEFAULT_TTL_S

    def send(self, data):
        """Fill in the placeholders, send the bytes, and return the responses."""
        for placeholder, value in (
            (b"TOKEN", self.token),
            (b"REQUEST", self.request),
            (b"HASHED", tokens.hash_receipt(RECEIPT)),
        ):
            data = data.replace(placeholder, value.encode())
        return self.loop.run(self._serve(data))

    async def _serve(self, data):
        """Return `[method, start message, body message]` for each request."""
        responses = []

        async def application(scope, receive, send):
            async def record_and_send(message):
                responses[-1].append(message)
                await send(message)

            responses.append([scope["method"]])
            await self.service.serve(scope, receive, record_and_send)

        await serve_connection(application, [data])
        return responses


_get_harness = cache(_Harness)


def run(data):
    """Play a scenario against one fresh token, and check each response."""
    scenario = parse(data)
    harness = _get_harness()
    harness.reset(replaces=bool(scenario.settings & 1), has_window=bool(scenario.settings & 2))
    for record in scenario.records:
        harness.now += record.action
        raw_request = (
            record.payload
            if record.operand >= len(PATHS)
            else _post(PATHS[record.operand], record.payload)
        )
        for response in harness.send(raw_request):
            _check_response(*response)
        assert len(harness.context.signed) <= 1, "one token gave two certificates"
        assert {*harness.context.signed} <= {"office"}, (
            "a token for one cluster gave a certificate for another"
        )


# The end of the script that sets up a cluster.
SCRIPT_END = re.compile(
    r"""\n\nfinally:\n    start\('https://(\[[0-9A-Fa-f:.]+\]|[\w.-]+):[0-9]+/join'\)\n""",
    re.ASCII,
)


def _check_response(method, start_message, body_message):
    status = start_message["status"]
    headers = dict(start_message["headers"])
    content = body_message["body"]
    assert int(headers[b"Content-Length"]) == len(content)
    if b"x-python" in headers[b"Content-Type"]:
        assert method == "GET"
        text = content.decode("ascii" if status is not HTTPStatus.OK else "utf-8")
        assert SCRIPT_END.search(text[-200:]) if status is HTTPStatus.OK else _is_error_script(text)
    elif status is not HTTPStatus.OK:
        error: dict[str, Any] = json.loads(content)
        assert error.keys() == {"error", "remedy"}
        assert len(content) < 5_000


def _is_error_script(program):
    """Return whether a script does nothing but exit with a short error message."""
    match ast.parse(program).body:
        case [
            ast.Import(),
            ast.Expr(ast.Call(ast.Attribute(ast.Name("sys"), "exit"), [ast.Constant(str(text))])),
        ]:
            return text.startswith("error: ") and len(text) < 5_000
    return False


def _post(path, body):
    """Build a POST whose Content-Length is correct once the placeholders are filled in."""
    filled = body.replace(b"TOKEN", b"T" * join_url.ENCODED_TOKEN_LENGTH)
    filled = filled.replace(b"REQUEST", b"R" * len(_get_harness().request)).replace(
        b"HASHED", b"H" * 64
    )
    return b"POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s" % (
        path.encode(),
        len(filled),
        body,
    )


def _json_body(**extra):
    return json.dumps({"token": "TOKEN", "cluster": "office", **extra}).encode()


BODIES = (
    _json_body(),
    _json_body(request="REQUEST", receipt="HASHED"),
    _json_body(receipt=RECEIPT),
    _json_body(receipt=RECEIPT),
)
RAW_REQUESTS = (
    b"GET /ca HTTP/1.1\r\nHost: x\r\n\r\n",
    b"GET /nothing HTTP/1.0\r\n\r\n",
    b"GET /join/TOKEN HTTP/1.1\r\nHost: 192.0.2.20:5443\r\n\r\n",
    b"GET /join HTTP/1.1\r\nHost: [2001:db8::1]\r\n\r\n",
    b"POST /check HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    b"POST /check HTTP/1.1\r\nHost: x\r\nContent-Length: 70000\r\n\r\n",
    b"POST /check HTTP/1.1\r\nHost: x\r\nx:" + b" " * 4_000 + b"\x01\r\n\r\n",
)
# fmt: off
WORDS = (
    b"TOKEN", b"REQUEST", b"HASHED", b'"office"', b'"cluster"', b'"token"', b'"request"',
    b'"receipt"', b'"\\ud800"', b'"\\u0000"',
    b"GET", b"POST", b"/enroll", b" HTTP/1.1", b"\r\n", b"\r\n\r\n", b"Content-Length:",
    b"Transfer-Encoding:", b" " * 1_000, b"\0", b"\xff",
    b"/join/", b"Host:", b"192.0.2.20", b"[::1]", b":5443", b"'", b'"names"', b'"node"', b'"name"',
    b"{", b"}", b"[", b":", b",", b'"', b"null", b"1",
)
# fmt: on


def random_record(rng):
    """Return a valid POST or a raw request, sometimes after a delay."""
    index = rng.randrange(len(BODIES) + 1)
    delay_s = rng.choice((0, 0, 1, 255))
    if index < len(BODIES):
        return Record(delay_s, index, BODIES[index])
    return Record(delay_s, 255, rng.choice(RAW_REQUESTS))


def seeds():
    """Return the steps of an enrolment in various orders, and the raw requests."""
    steps = tuple(Record(0, index, body) for index, body in enumerate(BODIES))
    scenarios = [
        Scenario(0, steps),
        Scenario(1, steps[:3]),
        Scenario(3, steps[:3]),
        Scenario(0, (steps[1], steps[3], steps[1], steps[3])),
        Scenario(0, (steps[1], steps[1])),
        Scenario(
            0,
            (
                Record(
                    0, PATHS.index("/take-over"), b'{"step": "confirm", "node": 1, "began_s": 0}'
                ),
            ),
        ),
        *(Scenario(0, (Record(0, 255, raw),)) for raw in RAW_REQUESTS),
    ]
    return [write(scenario) for scenario in scenarios]


TARGET = Target(run, seeds, scenario_mutator(random_record, dictionary_mutator(WORDS)))
