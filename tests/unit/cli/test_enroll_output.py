"""Tests for what the `thirdvote enroll` commands print, given the enrolment's responses."""

import json

import pytest

from tests.support.command_line import run_thirdvote
from tests.support.samples.certificate_requests import fake_arbitrator_socket
from thirdvote.common.system.formatting import format_datetime, format_time_or_date
from thirdvote.core.portable.join_url import JoinUrl, Token
from thirdvote.errors import UsageError
from thirdvote.explain.phrases.node_commands import STOCK_TOOLS_TEXT, WITHOUT_CURL_TEXT

UNTIL = "2020-01-31T12:00:00+00:00"
HOST_KEYS = {"ED25519": "SHA256:abc"}

WINDOW = {
    "window": 3,
    "cluster": None,
    "taken_by": None,
    "done": False,
    "replace": False,
    "lasting": False,
    "until": UNTIL,
    "signed": 0,
    "keys": 0,
}
PERMANENT_WINDOW = WINDOW | {"lasting": True, "until": None}

OPENED_WINDOW = {
    "window": WINDOW,
    "password": "correct-horse",
    "address": "127.0.0.1",
    "port": 2222,
    "host_keys": HOST_KEYS,
    "vote_port": 5403,
    "join_command": "curl https://127.0.0.1:5443/join",
    "join_command_without_curl": "python3 -c fetch",
    "tune_command": None,
    "address_guessed": False,
}

SSH_STATUS = {"listen": "*:2222", "problem": None, "host_keys": HOST_KEYS, "windows": []}
HTTPS_STATUS = {"listen": "*:5443", "problem": None, "open_tokens": 0, "tokens": [], "windows": []}


@pytest.fixture
def enroll(tmp_path, capsys):
    """Return a function that runs `thirdvote enroll` against a list of responses."""

    def enroll(*arguments, responses):
        path = tmp_path / "enroll.sock"
        with fake_arbitrator_socket(path, *({"ok": True, **response} for response in responses)):
            assert run_thirdvote("enroll", *arguments, "--data", tmp_path) == 0
        path.unlink()
        return capsys.readouterr()

    return enroll


def test_open_hides_the_password_by_default(enroll):
    out = enroll("open", responses=[OPENED_WINDOW]).out

    heading = f"open until {format_time_or_date(UNTIL)}, for the first cluster that connects"
    assert out.startswith(f"{heading}\n")
    assert "\n  curl https://127.0.0.1:5443/join\n" in out
    assert "correct-horse" not in out


def test_open_all_shows_every_way_to_connect(enroll):
    out = enroll("open", "--all", responses=[OPENED_WINDOW]).out

    assert f"or {STOCK_TOOLS_TEXT}\n  password  correct-horse\n" in out
    assert "\n  host key  SHA256:abc (ED25519)\n" in out
    assert "pvecm qdevice setup" in out
    assert out.endswith(f"{WITHOUT_CURL_TEXT}\n  python3 -c fetch\n")


def test_open_all_omits_the_password_without_ssh(enroll):
    out = enroll("open", "--all", responses=[OPENED_WINDOW | {"port": 0}]).out

    assert "correct-horse" not in out
    assert "\n  python3 -c fetch\n" in out


def test_open_falls_back_to_the_password_without_https(enroll):
    response = OPENED_WINDOW | {"join_command": None, "join_command_without_curl": None}

    out = enroll("open", responses=[response]).out

    assert f"\n{STOCK_TOOLS_TEXT}\n  password  correct-horse\n" in out
    assert "warning: on another host, 127.0.0.1 is that host itself" in out


def test_open_refers_to_a_configured_password(enroll):
    out = enroll("open", "--all", responses=[OPENED_WINDOW | {"password": None}]).out

    assert "\n  password  the one in your settings (enroll-password)\n" in out


@pytest.mark.parametrize("command", ["open", "arbitrator"])
def test_json_is_the_response_without_ok(enroll, command):
    out = enroll(command, "--json", responses=[{"until": UNTIL}]).out

    assert json.loads(out) == {"until": UNTIL}


def test_invalid_duration_is_rejected(enroll):
    with pytest.raises(UsageError, match="--for is 'soon', which is not a time"):
        enroll("open", "--for", "soon", responses=[])


def test_close_lists_windows_and_tokens(enroll):
    token = {"cluster": None, "arbitrator": True, "until": UNTIL, "replace": False}
    closed = {"closed": [WINDOW | {"taken_by": "web"}], "tokens": [token]}

    out, err = enroll("close", responses=[closed, {"status": {"ssh": SSH_STATUS}}])

    assert out.splitlines() == [
        "closed: window 3, for web",
        "closed: the URL with which another arbitrator gets all keys",
    ]
    assert err == ""


def test_close_warns_about_a_permanent_window(enroll):
    status = {"ssh": SSH_STATUS | {"windows": [PERMANENT_WINDOW]}}

    out, err = enroll("close", responses=[{"closed": [], "tokens": []}, {"status": status}])

    assert out == ""
    assert "every cluster that has the password can still connect (enroll-always)" in err


def build_invitation(host, only_here=()):
    url = JoinUrl(host, 5443, Token(bytes(8), bytes(16), bytes(32)))
    return {"url": url.text, "until": UNTIL, "only_here": only_here}


def test_invitation_keeps_its_url_out_of_the_arguments(enroll):
    invitation = build_invitation("192.0.2.20")

    out = enroll("arbitrator", responses=[invitation]).out

    assert out.startswith(f"valid until {format_datetime(UNTIL)}, once, for another arbitrator\n")
    assert f"\n  echo {invitation['url']} | thirdvote serve --join -\n" in out
    assert "warning" not in out


def test_invitation_warns_about_loopback_addresses(enroll):
    out = enroll("arbitrator", responses=[build_invitation("127.0.0.1", ["localhost"])]).out

    assert "warning: on another host, 127.0.0.1 is that host itself" in out
    assert "other hosts cannot reach etcd at localhost: in `ledger`, set an address" in out


def test_status_lists_endpoints_and_windows_once(enroll):
    used_window = WINDOW | {"window": 4, "cluster": "web", "done": True, "replace": True}
    windows = {"windows": [WINDOW, used_window | {"signed": 1}, PERMANENT_WINDOW]}
    status = {"ssh": SSH_STATUS | windows, "https": HTTPS_STATUS | windows}

    out = enroll("status", responses=[{"status": status}]).out

    until = format_time_or_date(UNTIL)
    assert out.splitlines() == [
        "listening  *:2222",
        "host key   SHA256:abc (ED25519)",
        "tokens  0 open, accepted on *:5443",
        f"window 3 is open until {until}, for the first cluster that connects",
        "  certificates signed: 0",
        f"window 4 is open until {until}, for web, which has its certificate. "
        "Its earlier certificates are then revoked",
        "  certificates signed: 1",
        "a window is always open, for every cluster that has the password (enroll-always)",
        "  certificates signed: 0",
    ]


def test_status_explains_unusable_endpoints(enroll):
    failure = {"listen": None, "problem": "the port is taken"}
    status = {"ssh": SSH_STATUS | failure, "https": HTTPS_STATUS | failure}

    out = enroll("status", responses=[{"status": status}]).out

    assert out.splitlines()[:2] == [
        "passwords cannot be used: the port is taken",
        "tokens cannot be used: the port is taken",
    ]


def test_status_reports_a_starting_enrolment(enroll):
    status = {"ssh": SSH_STATUS | {"listen": None}, "https": HTTPS_STATUS | {"listen": None}}

    out = enroll("status", responses=[{"status": status}]).out

    assert out.startswith("the enrolment is starting\nno cluster can connect now.")


def test_status_as_json(enroll):
    out = enroll("status", "--json", responses=[{"status": {"ssh": SSH_STATUS}}]).out

    assert json.loads(out) == {"ssh": SSH_STATUS}
