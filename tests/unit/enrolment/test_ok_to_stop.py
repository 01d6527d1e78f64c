"""Tests for POST /ok-to-stop and the node's command, with real TLS and a real control socket."""

import json
import re
import ssl
import time
from types import SimpleNamespace

import pytest
from cryptography import x509

from tests.support.servers.settled_pairs import advance, serve_settled_pairs
from tests.support.take_over_client import post
from thirdvote.arbitrator.clusters.turns import TURN_S
from thirdvote.certificates import paths, revocation
from thirdvote.core.portable.stop_wait import EXIT_STATUSES, Answer
from thirdvote.enrolment import https
from thirdvote.errors import UserError
from thirdvote.node_setup.enrol.authenticated_requests import Credentials
from thirdvote.node_setup.tasks import ok_to_stop

YES = "yes: the other machines keep quorum"


@pytest.fixture
def pairs(tmp_path):
    with serve_settled_pairs(tmp_path, "c", "d") as pairs:
        yield pairs


def ask(pairs, name="c", **fields):
    certificate = name and pairs.authority.issue(name)
    return post(pairs.https.port, certificate, json.dumps(fields), "/ok-to-stop")


def test_certificate_alone_selects_the_cluster(pairs):
    assert ask(pairs, node=1, take=True, cluster="d") == (200, f"{YES}\n")
    assert ask(pairs, node=2) == (409, "not yet: node 1 is about to stop\n")
    assert ask(pairs, "d", node=2)[0] == ask(pairs, "d", node=1)[0] == 200


def test_notice_reaches_the_arbitrator(pairs):
    assert ask(pairs, node=1, stopping=1)[0] == 400
    assert ask(pairs, node=1, stopping=True)[0] == 200
    assert ask(pairs, node=2) == (409, "not yet: node 1 is about to stop\n")


def test_missing_or_revoked_certificate_is_refused(pairs):
    certificate = pairs.authority.issue("c")
    serial = x509.load_pem_x509_certificate(certificate.read_bytes()).serial_number
    revocation.revoke(pairs.https.data, revocation.RevocationTarget("c", (f"{serial:x}",)), "")
    for refused in (None, certificate):
        assert post(pairs.https.port, refused, '{"node": 1}', "/ok-to-stop")[0] == 403


@pytest.mark.parametrize(
    "fields",
    [{}, {"node": 0}, {"node": True}, {"node": 1, "take": 1}, {"node": 1, "turn": "x" * 65}],
)
def test_malformed_request_is_rejected(pairs, fields):
    assert ask(pairs, **fields)[0] == 400


def test_polls_are_not_logged_even_without_an_answer(pairs):
    events = []
    pairs.server.events.publish = events.append
    pairs.together_s = 1.0
    assert ask(pairs, node=1, take=True)[1].endswith("(not before 14 s from now)\n")
    assert ask(pairs, node=3) == (409, "no: the cluster c has no node 3\n")
    assert events == pairs.https.events == []


@pytest.fixture
def run_on_node_2(pairs, monkeypatch):
    """Return a function that runs the command. Each pause of a wait calls the next of `steps`."""
    ca = ssl.PEM_cert_to_DER_cert(paths.pki_layout(pairs.https.data).ca_certificate.read_text())
    credentials = Credentials(pairs.authority.issue("c").read_bytes(), ca, b"")
    monkeypatch.setattr(ok_to_stop, "read_credentials", lambda *_, **__: credentials)
    monkeypatch.setattr(ok_to_stop, "query_quorum", lambda _: SimpleNamespace(node=2))
    monkeypatch.setattr(ok_to_stop, "read_cmap_value", lambda *_: "5403")
    monkeypatch.setattr(ok_to_stop, "ENROLL_HTTPS_PORT", pairs.https.port)
    sockets = '0 0 127.0.0.2:4000 127.0.0.1:5403 users:(("corosync-qdevic",pid=7,fd=9))\n'
    host = SimpleNamespace(run=lambda *_: SimpleNamespace(text=sockets))

    def run(wait_s, *steps, ignore_guests=True):
        remaining = list(steps)
        clock = SimpleNamespace(**vars(time) | {"sleep": lambda _: remaining.pop(0)()})
        monkeypatch.setattr(ok_to_stop, "time", clock)
        lines = []
        answer = ok_to_stop.ask_arbitrator(host, wait_s, lines.append, ignore_guests=ignore_guests)
        return EXIT_STATUSES[answer.verdict], lines

    return run


def test_node_takes_the_turn_only_with_wait(pairs, run_on_node_2):
    assert run_on_node_2(None) == (0, [YES])
    assert ask(pairs, node=1)[0] == 200
    assert run_on_node_2(0) == (0, [YES])
    assert ask(pairs, node=1)[0] == 409


@pytest.fixture
def objections(monkeypatch):
    """Return a list. The node's guests object until it is empty."""
    objections = [Answer("no", "guests", "VM 100 is here")]
    monkeypatch.setattr(ok_to_stop, "find_objection", lambda *_: next(iter(objections), None))
    return objections


def test_guests_prevent_the_yes_and_the_turn(pairs, run_on_node_2, objections):
    assert run_on_node_2(0, ignore_guests=False) == (1, ["no: VM 100 is here"])
    assert ask(pairs, node=1)[0] == 200
    assert run_on_node_2(None, ignore_guests=True) == (0, [YES])


def test_wait_ends_when_the_guests_have_left(pairs, run_on_node_2, objections):
    result = run_on_node_2(60, lambda: None, objections.clear, ignore_guests=False)
    assert result == (0, ["no: VM 100 is here", YES])
    assert ask(pairs, node=1)[0] == 409


def test_wait_for_guests_still_sees_a_lapse(pairs, run_on_node_2, objections):
    ask(pairs, node=1, take=True)
    _, lines = run_on_node_2(60, lambda: advance(pairs.server, TURN_S), ignore_guests=False)
    assert lines[0] == "no: VM 100 is here"
    assert lines[1].endswith("was not seen to shut down")


def test_node_shows_the_local_time(pairs, run_on_node_2):
    pairs.together_s = 1.0
    status, (line,) = run_on_node_2(None)
    assert status == 75
    assert re.fullmatch(r"not yet: the nodes .* \(not before \d\d:\d\d:\d\d\)", line)


def test_node_gets_no_yes_after_a_lapse(pairs, run_on_node_2):
    ask(pairs, node=1, take=True)
    status, lines = run_on_node_2(60, lambda: advance(pairs.server, TURN_S))
    assert (status, len(lines)) == (1, 2)


@pytest.mark.parametrize(("has_other_turn", "expected"), [(False, 0), (True, 1)])
def test_node_outlasts_an_outage_unless_awaiting_a_turn(
    pairs, run_on_node_2, has_other_turn, expected
):
    ask(pairs, node=1, take=has_other_turn)
    pairs.together_s = 1.0
    hidden = pairs.control.with_name("hidden")

    def fail():
        pairs.together_s = 900.0
        pairs.control.rename(hidden)

    assert run_on_node_2(60, fail, lambda: hidden.rename(pairs.control))[0] == expected


def test_node_names_an_arbitrator_without_the_route(run_on_node_2, monkeypatch):
    monkeypatch.delitem(https.TEXT_ROUTES, "/ok-to-stop")
    with pytest.raises(UserError, match="too old"):
        run_on_node_2(60)
