"""Tests for the service and the shortened address that describe a notification URL."""

import pytest

from thirdvote.dashboard.notify.targets.labels import find_service, shorten_address
from thirdvote.dashboard.notify.targets.parsing import parse_targets


@pytest.mark.parametrize(
    ("url", "service", "address"),
    [
        ("mailtos://me:secret@h?to=admin@example.com", "Email", "admin@example.com"),
        ("https://ntfy.sh/k7qsecret", "ntfy", "ntfy.sh/k7q…"),
        ("ntfy://k7qsecret", "ntfy", "ntfy.sh/k7q…"),
        ("ntfy://k7qsecret/other?mode=cloud", "ntfy", "…/k7q…"),
        ("ntfys://me:secret@nas.lan:8443/pve?token=secret", "ntfy", "nas.lan:8443/p…"),
        ("gotifys://nas.lan/secret", "Gotify", "nas.lan"),
        ("tgram://123456:secret/987654321", "Telegram", "chat 987…"),
        ("pover://secret@secret", "Pushover", ""),
        ("https://discord.com/api/webhooks/1/secret", "Discord", "discord.com"),
        ("discord://1/secret", "Discord", ""),
        ("https://hooks.slack.com/services/secret/a/b", "Slack", "hooks.slack.com"),
        (
            "https://a.logic.azure.com:443/workflows/b?sig=c",
            "Microsoft Teams",
            "a.logic.azure.com:443",
        ),
        ("https://example.org/secret", "https", "example.org"),
        ("json://me:sec/ret@nas.lan", "Webhook", ""),
        ("json://me:sec?ret@nas.lan", "Webhook", ""),
        ("pbul://secret", "pbul", ""),
    ],
)
def test_url_is_described_without_its_secrets(url, service, address):
    assert (find_service(url), shorten_address(url)) == (service, address)


def test_web_address_is_named_after_its_service():
    (target,) = parse_targets("https://ntfy.sh/secret", "notify")
    assert target.name == "ntfy (notify, line 1)"
