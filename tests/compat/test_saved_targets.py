"""Tests that the last release can use the targets that the Settings page saves."""

import os
import subprocess
import sys

import pytest

from tests.compat.archives import export_source
from tests.compat.releases import LAST_RELEASE
from tests.support.admin_browser import AdminBrowser
from tests.support.fakes.notification_servers import FakeSmtpServer, FakeWebhookServer
from thirdvote.dashboard.notify.targets.parsing import load_targets

pytestmark = pytest.mark.slow

# Sends a message to each saved target, and then removes the first one.
ROLLBACK_SCRIPT = """
import sys
from thirdvote.core.settings import Settings
from thirdvote.dashboard.notify.alerting.messages import build_test_message
from thirdvote.dashboard.notify.targets.parsing import collect_targets
from thirdvote.dashboard.notify.targets.saved import remove_target
from thirdvote.dashboard.notify.transport.apprise_client import send

settings, errors = Settings(sys.argv[1]), []
targets = collect_targets(settings, errors)
assert errors == []
for target in targets:
    assert send(target.url, build_test_message("")) is None
remove_target(settings, targets[0])
"""


def test_last_release_delivers_to_saved_targets(tmp_path):
    environment = os.environ | {"PYTHONPATH": str(export_source(LAST_RELEASE, tmp_path / "last"))}
    admin = AdminBrowser(tmp_path)
    paths = ["/hook/?token=a%2Fb&format=json", "/hook?token=abc", "/other?token=abc"]
    with FakeWebhookServer() as webhook, FakeSmtpServer() as smtp:
        admin.submit("webhook", url=f"http://127.0.0.1:{webhook.port}{paths[0]}", name="First")
        admin.submit("webhook", url=f"http://127.0.0.1:{webhook.port}{paths[1]}", name="A & B (2)")
        admin.submit("service", url=f"json://127.0.0.1:{webhook.port}{paths[2]}")
        admin.add_email(smtp, user="", password="", recipients="o'brien@example.org")

        command = [sys.executable, "-c", ROLLBACK_SCRIPT, tmp_path]
        subprocess.run(command, env=environment, check=True)

    assert [request["path"] for request in webhook.messages] == paths * 2
    assert [mail["to"] for mail in smtp.messages] == ["o'brien@example.org"] * 2
    names = [target.name for target in load_targets(admin.dashboard.context.settings)]
    assert names == ["A & B (2)", "Webhook", "Email"]
