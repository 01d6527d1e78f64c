"""Tests that mail server certificates are verified with every version of apprise."""

import os
import smtplib
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.fakes.notification_servers import FakeSmtpServer
from tests.support.samples.tls_material import make_authority
from thirdvote.dashboard.notify.targets.email_form import build_email_url
from thirdvote.dashboard.notify.transport import responses, smtp

OLD_APPRISE = "apprise==1.2.0"

SEND_SCRIPT = """
import sys
from thirdvote.dashboard.notify.delivery import send
from thirdvote.dashboard.notify.alerting.messages import build_test_message
for url in sys.argv[1:]:
    failure = send(url, build_test_message(""))
    print(failure.cause.name if failure else "sent")
"""


@pytest.fixture
def mail_server(tmp_path):
    """Yield a mail server whose certificate this machine does not trust."""
    certificate = make_authority(tmp_path / "authority").issue("mail.example.org")
    with FakeSmtpServer(certificate=certificate) as server:
        yield server


def test_certificate_is_verified_unless_disabled(mail_server, monkeypatch, apprise_log):
    for name in ("SMTP", "SMTP_SSL"):
        monkeypatch.setattr(smtplib, name, getattr(smtplib, name))  # Restored after the test.
    responses.start_attempt()
    smtp.patch_smtplib()
    with (
        smtplib.SMTP("127.0.0.1", mail_server.port) as server,
        pytest.raises(OSError, match="certificate verify failed"),
    ):
        server.starttls()
    monkeypatch.setattr(responses.get_attempt(), "verifies_certificate", False)
    with smtplib.SMTP("127.0.0.1", mail_server.port) as server:
        reply_code, _ = server.starttls()

    assert reply_code == 220


@pytest.mark.slow
def test_old_apprise_rejects_untrusted_certificate(mail_server, tmp_path):
    """The password must not be sent to such a server."""
    uv = Path(sys.executable).with_name("uv")
    subprocess.run(
        [uv, "pip", "install", "--quiet", "--target", tmp_path / "old", OLD_APPRISE], check=True
    )
    url = f"mailtos://127.0.0.1:{mail_server.port}?to=you@example.org&from=me@example.org"
    form = {"server": "127.0.0.1", "port": str(mail_server.port), "recipients": "you@example.org"}
    form_urls = [
        build_email_url(form | {"encryption": "starttls", "accept_any_certificate": "on"}),
        build_email_url(form | {"encryption": "none"}),
    ]
    python_path = os.pathsep.join([str(tmp_path / "old"), *sys.path])
    command = [sys.executable, "-W", "ignore", "-c", SEND_SCRIPT, url, *form_urls]
    result = subprocess.run(
        command,
        env={**os.environ, "PYTHONPATH": python_path},
        capture_output=True,
        text=True,
        check=True,
    )

    assert result.stdout.splitlines() == ["UNTRUSTED_CERTIFICATE", "sent", "sent"]
    assert len(mail_server.messages) == 2
