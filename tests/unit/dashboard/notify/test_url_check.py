"""Tests that URLs which apprise rejects are reported at once, with the correct format."""

import asyncio
from contextlib import suppress

import apprise
import pytest

from tests.support.loop_clock import wait_until
from tests.support.servers.dashboard import create_dashboard
from thirdvote.core.settings import Settings
from thirdvote.dashboard.notify import url_check
from thirdvote.dashboard.notify.delivery import check_urls
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.notify.targets.parsing import Target
from thirdvote.dashboard.notify.targets.url_hints import URL_HINTS, suggest_url_format

# Example values for the upper-case placeholders.
EXAMPLES = {
    "=ADDRESS": "=admin@example.com",
    "BOT-TOKEN": "123456789:ABCdefGHIjklMNOpqrsTUVwxyz1234567890",
    "CHAT-ID": "42",
    "WEBHOOK-ID": "123456789012345678",
    "WEBHOOK-TOKEN": "a" * 68,
    "TOKEN-A": "T12345678",
    "TOKEN-B": "B12345678",
    "TOKEN-C": "a" * 24,
    "USER-KEY": "u" * 30,
    "TOKEN": "t" * 30,
}


@pytest.mark.parametrize(
    ("url", "form"),
    [
        ("ntfy://büro.lan/my-topic", "ntfys://HOST/TOPIC"),
        ("telegram://12:secret@telegram?chats=42", "tgram://BOT-TOKEN/CHAT-ID"),
        ("discord://secret@42", "discord://WEBHOOK-ID/WEBHOOK-TOKEN"),
        ("slack://hook:secret@webhook", "slack://TOKEN-A/TOKEN-B/TOKEN-C"),
        (
            "smtp://me:secret@mail.example.com:587/?to=you@example.com",
            "mailtos://USER:PASSWORD@HOST:587?to=ADDRESS&from=ADDRESS",
        ),
        ("generic+https://example.com/alerts?token=secret", "jsons://HOST/PATH"),
    ],
)
def test_foreign_url_format_gets_apprise_hint(url, form):
    assert suggest_url_format(url) == f"Write {form}"


@pytest.mark.parametrize("form", [hint for hint in URL_HINTS.values() if hint.startswith("Write")])
def test_apprise_accepts_every_hinted_format(form):
    for url in form.split():
        if "://" in url:
            for name, example in EXAMPLES.items():
                url = url.replace(name, example)
            assert apprise.Apprise().add(url), url


@pytest.mark.parametrize(
    "url",
    [
        "https://prod-1.westeurope.logic.azure.com:443/workflows/1/triggers/manual/paths/invoke",
        "https://a.environment.api.powerplatform.com/powerautomate/automations/direct/workflows/1",
        "workflows://host/1/secret",
        "synologys://nas:5001/secret",
    ],
)
def test_hint_says_that_apprise_may_be_too_old(url):
    assert "too old" in suggest_url_format(url)


def check_url(url):
    return check_urls(Settings(), [Target("Email", url)])


def test_hint_for_mail_server_ip_address_works():
    (result,) = check_url("mailtos://me:secret@192.0.2.9?to=you@example.com")
    form = result.error.partition(". Write ")[2]
    url = form.replace("HOST", "192.0.2.9").replace("ADDRESS", "you@example.com")
    assert [result.error for result in check_url(url)] == [None]


@pytest.mark.parametrize("userinfo", ["me:p@ss", "me@example.com:secret"])
@pytest.mark.parametrize("slash", ["", "/"])
def test_at_sign_in_password_is_reported_without_leak(userinfo, slash):
    url = f"mailto://{userinfo}@127.0.0.1{slash}?to=you@example.com&from=me@example.com"
    (result,) = check_url(url)
    assert "has to be written as %40. Write mailtos://" in result.error
    assert "ss@" not in result.error
    assert "@ss" not in result.error


def test_at_sign_elsewhere_is_accepted():
    for url in (
        "mailto://me%40example.com:p%40ss@127.0.0.1?to=you@example.com",
        "mailto://me@example.com@127.0.0.1:25",
        "json://a:b@127.0.0.1/@c",
    ):
        (result,) = check_url(url)
        assert result.error is None


async def test_invalid_url_is_reported_until_corrected(tmp_path, in_process_sender, monkeypatch):
    monkeypatch.setattr(url_check, "POLL_INTERVAL_S", 0.01)
    urls = tmp_path / "urls"
    dashboard = create_dashboard(tmp_path, notify="json://h", notify_file=str(urls))

    # An invalid URL causes a problem report and a log entry.
    urls.write_text("https://ntfy.example.com/secret\n", encoding="ascii")
    task = asyncio.create_task(url_check.run(dashboard.context))
    await wait_until(lambda: len(dashboard.events) == 2)
    report, log_entry = dashboard.events
    assert report["text"].startswith("https (notify-file, line 1): ")
    assert "with its own form under Settings" in report["text"]
    assert log_entry["level"] == "warning"

    # Correcting it clears the report.
    urls.write_text("ntfys://ntfy.example.com/secret\n", encoding="ascii")
    await wait_until(lambda: len(dashboard.events) == 3)
    assert dashboard.events[-1]["text"] == ""
    names = [state.name for state in Outbox(tmp_path).get_all_states()]
    assert names == ["Webhook (notify, line 1)", "ntfy (notify-file, line 1)"]

    # A line that is not a URL at all is reported too.
    urls.write_text("admin@example.com\n", encoding="ascii")
    await wait_until(lambda: len(dashboard.events) == 5)
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task
    *_, report, _log_entry = dashboard.events
    assert "is neither a URL nor" in report["text"]
    assert "secret" not in str(dashboard.events)


@pytest.mark.parametrize(
    "settings",
    [
        {"notify": "mailto://127.0.0.1/bob@nas?from=me@example.org"},
        {"notify": "mailto://127.0.0.1?from=bob@nas&to=me@example.org"},
        {"notify_file": "ntfy://127.0.0.1/bob"},
    ],
)
async def test_report_names_no_recipient(tmp_path, in_process_sender, settings):
    dashboard = create_dashboard(tmp_path, **settings)
    task = asyncio.create_task(url_check.run(dashboard.context))
    await wait_until(lambda: dashboard.events)
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task

    assert "bob" not in str(dashboard.events)


async def test_invalid_line_hides_no_other_problem(tmp_path, in_process_sender):
    dashboard = create_dashboard(tmp_path, notify="typo\nsmoke://signal")
    task = asyncio.create_task(url_check.run(dashboard.context))
    await wait_until(lambda: dashboard.events)
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task

    assert "line 1" in dashboard.events[0]["text"]
    assert "line 2" in dashboard.events[0]["text"]
    assert len(Outbox(tmp_path).get_all_states()) == 1
