"""Tests that targets which are added in a real browser get messages on real servers."""

import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import sync_playwright

from tests.support.chromium import CHROMIUM
from tests.support.fakes.notification_servers import FakeWebhookServer
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.servers.dashboard import DASHBOARD_PASSWORD, write_password_file
from tests.support.servers.group_members import NOTIFICATION_TIMEOUT_S
from tests.support.servers.receivers import (
    RealMailServer,
    RealNtfy,
    needs_receivers,
    wait_until_listening,
)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.may_skip,
    needs_receivers,
    pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium"),
]

RECIPIENT = "o'brien@example.org"
WEBHOOK_PATH = "/alerts/?token=a%2Fb&format=json"


@pytest.fixture(params=["apprise==1.2.0", None], ids=["debian-12", "locked"])
def apprise_version(request, tmp_path, monkeypatch):
    """Select the Apprise that an arbitrator's processes import."""
    if request.param:
        uv = Path(sys.executable).with_name("uv")
        options = ("--quiet", "--no-deps", "--target", tmp_path / "apprise")
        subprocess.run([uv, "pip", "install", *options, request.param], check=True)
        monkeypatch.setenv("PYTHONPATH", str(tmp_path / "apprise"), prepend=":")


@contextmanager
def open_settings(port):
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
        page = browser.new_page()
        page.set_default_timeout(1000 * NOTIFICATION_TIMEOUT_S)
        page.goto(f"http://127.0.0.1:{port}/login?next=/settings")
        page.get_by_label("Password").fill(DASHBOARD_PASSWORD)
        page.get_by_role("button", name="Log in").click()
        yield page


def open_form(page, title):
    fold = page.locator("#targets details", has=page.get_by_text(title, exact=True))
    fold.locator("summary").click()
    return fold


def save(page, form):
    with page.expect_navigation():
        form.get_by_role("button", name="Test and save").click()
    assert "the target is saved" in page.inner_text("main")


@pytest.mark.usefixtures("apprise_version")
def test_targets_from_a_browser_get_the_test_message(tmp_path):
    port = free_port()
    with (
        FakeWebhookServer() as webhook,
        RealNtfy(tmp_path).run() as ntfy,
        RealMailServer(tmp_path).run() as mail,
        arbitrator_process(tmp_path, "--dashboard", f"127.0.0.1:{port}") as arbitrator,
    ):
        write_password_file(arbitrator.data)
        wait_until_listening(port)
        with open_settings(port) as page:
            form = open_form(page, "Add a webhook")
            form.get_by_label("Webhook URL").fill(f"http://127.0.0.1:{webhook.port}{WEBHOOK_PATH}")
            save(page, form)

            form = open_form(page, "Add ntfy")
            form.get_by_label("Address").fill(f"http://{ntfy.token}@127.0.0.1:{ntfy.port}/alerts")
            form.get_by_label("Name").fill("My phone")
            save(page, form)

            form = open_form(page, "Add email")
            form.get_by_label("Server").fill("127.0.0.1")
            form.get_by_label("Encryption").select_option("none")
            form.get_by_label("Port").fill(str(mail.port))
            form.get_by_label("To (").fill(RECIPIENT)
            save(page, form)

            labels = page.locator("#targets p.label").all_inner_texts()

        (request,) = webhook.messages
        assert request["path"] == WEBHOOK_PATH
        assert ntfy.fetch_titles("alerts") == [request["title"]]
        assert mail.fetch_subjects(RECIPIENT) == [request["title"]]
        assert ntfy.token not in arbitrator.log()
    assert [label.rsplit(maxsplit=1)[0] for label in labels] == ["Webhook", "My phone", "Email"]
