"""Tests that the pages replace the command that enrolls a cluster with a button."""

import time
from dataclasses import replace

import pytest
from starlette.testclient import TestClient

from tests.support.fakes.cluster_records import TrackerWithRecords
from tests.support.fakes.dashboard_services import FakeContainerEnrolment
from tests.support.servers.dashboard import STATUS, create_dashboard, log_in
from thirdvote.api.shapes import Certificate
from thirdvote.certificates.expiry_warning import CertificateWarning
from thirdvote.certificates.tokens import InvalidTokenError, TokenList
from thirdvote.common.children import supervisor
from thirdvote.common.children.child_process import EventReporter
from thirdvote.core.model.cluster import Refused
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.portable.join_url import Token
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.dashboard.context import DashboardContext
from thirdvote.dashboard.state.arbitrator_client import ArbitratorClient
from thirdvote.dashboard.web.app import make_app
from thirdvote.dashboard.web.pages.text import choose_hint
from thirdvote.explain.phrases.reasons import find_remedy
from thirdvote.explain.phrases.rejections import advise_reenrolment

TOKEN = Token(bytes(8), bytes(16), bytes(32))
EXPIRED = Certificate(
    subject="CN=office",
    authority="QNet CA",
    serial_number="a1",
    fingerprint_sha256="AA",
    valid_from="2020-01-01T00:00:00+00:00",
    valid_until="2026-01-02T00:00:00+00:00",
    cluster="office",
    node=1,
)


def show_page(tmp_path, status, path):
    dashboard = create_dashboard(tmp_path)
    dashboard.context.live_state.set_status(status)
    browser = TestClient(make_app(dashboard.context))
    log_in(browser, dashboard)
    return browser.get(path).text


def show_rejection(tmp_path, rejection, path):
    return show_page(tmp_path, to_json(replace(STATUS, refused=(rejection,))), path)


def reject_token(tokens, cluster):
    """Return the rejection that the arbitrator lists after a cluster has presented `TOKEN`."""
    with pytest.raises(InvalidTokenError) as raised:
        tokens.check(TOKEN, cluster, time.time())
    error = raised.value
    lines: list[str] = []
    reporter = EventReporter("enrolment", lines.append, time.monotonic)
    reporter.warning(str(error), cluster, "192.0.2.1:4000", error.hint, error.offer)
    tracker = TrackerWithRecords()
    event = supervisor.parse_event(lines[0].encode())
    assert event is not None
    tracker.on_event(event, 0.0, is_certified=False)
    (peer,) = tracker.list_peers(0.0)
    return peer.to_model(lambda _: "2026-01-01T00:00:00+00:00", lambda _: str(error))


@pytest.mark.parametrize("code", ReasonCode)
def test_rejection_has_an_offer_if_it_needs_one(code):
    hint, offer = find_remedy(Reason(ReasonCode.CONNECTION_REFUSED, parts=(Reason(code),)))

    assert (offer is not None) == ("--replace" in hint)
    assert "--replace" not in choose_hint(hint, offer)


@pytest.mark.parametrize("name", ["office", "my office", "Ann's", "a`b"])
def test_button_is_for_the_cluster_in_the_command(name):
    hint, offer = advise_reenrolment(name, before="later, ")
    assert offer.cluster == name
    assert hint == f"later, {offer.instruction}"
    assert choose_hint(hint, offer) == "later, choose Reconnect"


@pytest.mark.parametrize(
    ("cluster", "is_used", "button"),
    [("office", True, "Reconnect <bdi>office</bdi>"), ("shed", False, ">Show a new command<")],
)
def test_used_or_misplaced_command_gets_a_button(tmp_path, monkeypatch, cluster, is_used, button):
    monkeypatch.setattr(DashboardContext, "enrolment", FakeContainerEnrolment())
    tokens = TokenList().with_new([(TOKEN, "office")], time.time(), 900, of_window=True)
    if is_used:
        tokens = TokenList((replace(tokens.issued[0], used=time.time(), serial_number="a1"),))

    page = show_rejection(tmp_path, reject_token(tokens, cluster), "/enrol")
    assert button in page
    assert f'name="cluster" value="{cluster}"' in page
    assert "enroll open" not in page


def test_wording_alone_causes_no_button(tmp_path):
    hint, _ = advise_reenrolment("office")
    rejection = Refused(address="192.0.2.1", text="why", remedy=hint)
    assert "/act/open-window" not in show_rejection(tmp_path, rejection, "/")


def test_offer_without_button_hint_leaves_the_hint():
    hint, offer = advise_reenrolment("office")
    assert choose_hint(hint, replace(offer, button_hint="")) == hint


@pytest.mark.parametrize("path", ["/", "/certificates"])
@pytest.mark.parametrize("has_offer", [True, False])
def test_expiry_has_a_button_only_with_an_offer(tmp_path, monkeypatch, path, has_offer):
    async def list_expired(_):
        return (EXPIRED,)

    monkeypatch.setattr(ArbitratorClient, "certificates", list_expired)
    monkeypatch.setattr(DashboardContext, "enrolment", FakeContainerEnrolment())
    hint, offer = advise_reenrolment("office", before="later, ")
    warning = CertificateWarning("it expired", hint, "office", "2026-01-02")
    warning = replace(warning, offer=offer if has_offer else None)
    status = to_json(STATUS) | {"certificates": {"warnings": [warning.as_json()]}}

    page = show_page(tmp_path, status, path)
    assert ("later, choose Reconnect." in page) == has_offer
    assert ("Reconnect <bdi>office</bdi>" in page) == has_offer
    assert ("--replace" in page) != has_offer


def test_expired_certificate_counts_without_inventory(tmp_path, monkeypatch):
    async def list_none(_):
        return ()

    monkeypatch.setattr(ArbitratorClient, "certificates", list_none)
    why = ReasonCode.CERTIFICATE_EXPIRED
    rejection = Refused(address="192.0.2.1", text="it has expired", why=why, cluster="shed")
    page = show_rejection(tmp_path, rejection, "/certificates")
    assert "The certificate of shed has expired" in page
    assert "192.0.2.1 of shed is refused" in page
