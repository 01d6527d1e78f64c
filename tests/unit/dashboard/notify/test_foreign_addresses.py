"""Tests that the webhook form refuses other services' addresses, and accepts similar ones."""

import json
import re

import pytest

from tests.support.admin_browser import AdminBrowser
from tests.support.html_text import extract_text_lines
from thirdvote.dashboard.notify.alerting.messages import NotifyType, RenderedMessage
from thirdvote.dashboard.notify.queue.failures import Retry
from thirdvote.dashboard.notify.targets.saved import add_target
from thirdvote.dashboard.notify.transport.apprise_client import send

ALERT = RenderedMessage("office", "pve2 is offline", NotifyType.FAILURE, id="1")

TOKEN = "Tk9z" * 12
UUID = "5bf66975-d4c7-4bf5-bcc8-b8d8a82ea278"
ROCKET_CHAT = f"/hooks/{'65f0' * 6}/{TOKEN}"
MATTERMOST = f"/hooks/{'tk9z' * 6}ab"
SYNOLOGY = f"/webapi/entry.cgi?api=SYNO.Chat.External&method=incoming&version=2&token=%22{TOKEN}%22"
UPTIME_KUMA = "/api/push/Tk9zTk9zab?status=up&msg=OK&ping="


@pytest.fixture
def admin(internet, in_process_sender, tmp_path):
    return AdminBrowser(tmp_path)


def refuse(admin, address, form="webhook"):
    """Submit an address that must not be saved, and return the error."""
    lines = extract_text_lines(admin.submit(form, url=address).text)
    assert admin.target_urls() == []
    (error,) = (line for line in lines if "Nothing was changed" in line)
    assert "tk9z" not in f"{error} {admin.dashboard.events}".lower()
    return error


@pytest.mark.parametrize(
    ("address", "advice"),
    [
        (f"https://nas:5001{SYNOLOGY}", "synologys://HOST:PORT/TOKEN"),
        (f"http://nas:5000/chat{SYNOLOGY}", "synology://HOST:PORT/TOKEN"),
        (f"nas{ROCKET_CHAT}", "rockets://WEBHOOK-ID/TOKEN@HOST"),
        (f"HTTP://nas/hooks/{TOKEN[:17]}/{TOKEN}/", "rocket://WEBHOOK-ID/TOKEN@HOST"),
        (f"https://me:secret@nas/kuma{UPTIME_KUMA}", "Add a heartbeat"),
        (f"https://HC-ping.com/{UUID}", "Add a heartbeat"),
        (f"http://nas/webhook-test/{UUID}", "production URL"),
        ("http://nas:5678/webhook-test/pve", "production URL"),
    ],
)
@pytest.mark.parametrize("form", ["webhook", "service"])
def test_unmistakable_address_gets_no_request(admin, internet, form, address, advice):
    assert advice in refuse(admin, address, form)
    assert internet.requests == []


@pytest.mark.parametrize(
    ("path", "status", "body", "advice"),
    [
        (MATTERMOST, 400, '{"id":"web.incoming_webhook.text.app_error"}', "mmosts://"),
        ("/api/push/Tk9zTk9zab", 200, '{"ok":true}', "Add a heartbeat"),
        (f"/ping/{TOKEN[:22]}/nas", 200, "OK", "Add a heartbeat"),
        (f"/ping/{UUID}", 200, "OK", "Add a heartbeat"),
        ("/webhook-test/pve", 404, '{"message":"The webhook is not registered."}', "production"),
        ("/n8n/webhook-test/pve", 200, '{"message":"Workflow was started"}', "production URL"),
    ],
)
def test_response_identifies_a_similar_address(admin, internet, path, status, body, advice):
    internet.respond = lambda request: (status, {}, body)
    assert advice in refuse(admin, f"https://nas{path}")

    internet.respond = lambda request: (200, {}, "thanks")
    assert admin.submit("webhook", url=f"https://nas{path}").status_code == 200


def test_failed_own_webhook_keeps_its_reason(admin, internet):
    internet.respond = lambda request: (500, {}, "the disk is full")
    assert "the disk is full" in refuse(admin, f"https://nas{MATTERMOST}")


@pytest.mark.parametrize("path", [ROCKET_CHAT, MATTERMOST])
def test_advised_url_reaches_the_pasted_address(admin, internet, path):
    address = f"http://nas:3000{path}"
    internet.respond = lambda request: (200 if '"text"' in str(request.body) else 400, {}, "ok")
    form = re.search(r"\w+://\S+", refuse(admin, address))[0]
    secret = path.removeprefix("/hooks/")
    url = re.sub("(WEBHOOK-ID/)?TOKEN", secret, form).replace("HOST:PORT", "nas:3000")

    assert admin.submit("service", url=url).status_code == 200
    assert internet.requests[-1].url == address


@pytest.mark.parametrize(
    "address",
    [
        f"https://nas{MATTERMOST}",
        "https://nas/hooks/proxmoxclusteralerts/office",
        "https://nas/api/push/alerts?token=abc",
        "https://nas/api/push/pvecluster",
        "https://nas/ping/alerts",
        "https://nas/webhook-test",
        "https://nas/webhook/webhook-test/pve",
        "https://nas/webapi/entry.cgi?api=Mine",
        f"https://nas/relay?to=https://hc-ping.com/ping/{UUID}",
        "https://hc-ping.com.example.org/hook",
    ],
)
def test_own_webhook_with_a_similar_path_is_saved(admin, internet, address):
    internet.respond = lambda request: (200, {}, '{"ok":true}')
    assert admin.submit("webhook", url=address).status_code == 200
    assert [request.url for request in internet.requests] == [address]


@pytest.mark.parametrize("path", [ROCKET_CHAT, UPTIME_KUMA, "/webhook-test/pve"])
def test_saved_address_still_gets_alerts(admin, internet, path):
    add_target(admin.dashboard.context.settings, f"json://nas{path}")
    internet.respond = lambda request: (200, {}, '{"ok":true}')

    assert [send(url, ALERT) for url in admin.target_urls()] == [None]
    assert json.loads(internet.requests[0].body)["message"] == ALERT.body


@pytest.mark.parametrize("field", ["success", "ok"])
def test_denial_fails_the_test_with_its_reason(admin, internet, field):
    body = json.dumps({field: False, "error": f"no room for {TOKEN}"}, indent=2)
    internet.respond = lambda request: (200, {}, body)
    assert "no room for …" in refuse(admin, f"https://nas/hook?token={TOKEN}")


def test_denied_alert_is_reported_but_not_repeated(internet):
    internet.respond = lambda request: (200, {}, '{"ok":false}')
    assert send("json://nas/hook", ALERT).cause.retry is Retry.NEVER


def test_denial_that_apprise_understands_is_repeated(internet):
    internet.respond = lambda request: (200, {}, '{"ok":false,"error":"fatal_error"}')
    assert send("slack://xoxb-1234-1234-token/alerts", ALERT).cause.retry is Retry.REPEAT


@pytest.mark.parametrize(
    "body", ['{"ok":true,"cache":{"ok":false}}', '{"ok":0}', '{"ok":false', "false", "[" * 9_999]
)
def test_only_the_response_itself_can_deny(internet, body):
    internet.respond = lambda request: (200, {}, body)
    assert send("json://nas/hook", ALERT) is None
