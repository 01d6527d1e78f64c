"""Tests for `thirdvote dashboard` and `thirdvote notify`."""

import io
import json
import time
from threading import Thread

import pytest

from tests.support.command_line import run_thirdvote
from tests.support.deliveries import record_attempt, record_failure
from tests.support.fakes.control_socket import fake_control_socket
from tests.support.fakes.notification_servers import FakeWebhookServer
from tests.support.waiting import poll_until
from thirdvote.common.net.tcp import listen_tcp
from thirdvote.control_client import NotRunning
from thirdvote.dashboard.access.credentials import Credentials
from thirdvote.dashboard.notify.alerting.messages import MessageItem
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.notify.targets.parsing import parse_targets
from thirdvote.errors import UserError

DASHBOARD_STATUS = {
    "pid": 7,
    "restarts": 0,
    "listen": "",
    "url": "http://127.0.0.1:5480",
    "own_certificate": False,
}
CERTIFICATES = {"server": {"fingerprint_sha256": "ab:cd"}, "revoked": 0, "warnings": []}


def run_dashboard(
    directory,
    *arguments,
    url="http://127.0.0.1:5480",
    own_certificate=False,
    listen="",
    **overrides,
):
    """Run `thirdvote dashboard` against a fake arbitrator whose status has these overrides."""
    dashboard = DASHBOARD_STATUS | {
        "listen": listen,
        "url": url,
        "own_certificate": own_certificate,
    }
    status = {"data": str(directory), "dashboard": dashboard, "certificates": CERTIFICATES}
    with fake_control_socket(directory / "c", status=status | overrides):
        return run_thirdvote("dashboard", "--control", directory / "c", *arguments)


def test_only_the_link_is_printed(tmp_path, capsys, monkeypatch):
    monkeypatch.delenv("SSH_CONNECTION", raising=False)
    monkeypatch.setenv("DISPLAY", ":0")

    exit_code = run_dashboard(tmp_path)

    out, err = capsys.readouterr()
    assert exit_code == 0
    assert out == f"http://127.0.0.1:5480/?token={Credentials(tmp_path).token}\n"
    assert err == ""


def test_json_includes_the_token(tmp_path, capsys):
    run_dashboard(tmp_path, "--json")

    document = json.loads(capsys.readouterr().out)
    assert document["token"] == Credentials(tmp_path).token


def test_disabled_dashboard_is_reported(tmp_path):
    with pytest.raises(UserError, match="is disabled"):
        run_dashboard(tmp_path, dashboard=None)


def get_setup_key(directory, capsys, *arguments, **overrides):
    """Return the key in the link that sets the first password, or "" if none is printed."""
    run_dashboard(directory, *arguments, **overrides)
    return capsys.readouterr().out.partition("/password?key=")[2].strip()


def test_first_password_link_needs_terminal(tmp_path, capsys, monkeypatch):
    assert get_setup_key(tmp_path, capsys) == ""

    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    assert get_setup_key(tmp_path, capsys, "--json") == ""

    key = get_setup_key(tmp_path, capsys, settings={"dashboard-password-file": "/run/secrets/page"})
    assert key == ""

    run_dashboard(tmp_path)
    out = capsys.readouterr().out
    assert out.startswith(
        "to view the dashboard, open this link in a browser:\nhttp://127.0.0.1:5480/?token="
    )

    key = get_setup_key(tmp_path, capsys)
    assert Credentials(tmp_path).set_first_password(key, "correct horse battery", time.time())

    (tmp_path / "dashboard" / "password").unlink()
    assert get_setup_key(tmp_path, capsys) == ""


def test_no_link_if_another_program_has_the_port(tmp_path, capsys):
    """The link would send the token to that program."""
    problem = {"text": "port 5480 is in use by another program", "hint": "choose another port"}
    with pytest.raises(
        UserError, match="the dashboard cannot be opened: port 5480 is in use"
    ) as caught:
        run_dashboard(tmp_path, dashboard=DASHBOARD_STATUS | {"problem": problem})

    assert caught.value.hint == "choose another port"
    assert "token=" not in capsys.readouterr().out


def test_invalid_setting_is_explained(tmp_path):
    invalid = {
        "effect": "the web page is off",
        "text": "dashboard is '548x'",
        "hint": "write a port",
    }
    with pytest.raises(UserError, match="dashboard is '548x'"):
        run_dashboard(tmp_path, dashboard=None, wrong_settings=[invalid])


def test_invalid_notify_url_is_rejected(tmp_path):
    with pytest.raises(UserError, match="--notify is wrong"):
        run_thirdvote("notify", "test", "--data", tmp_path, "--notify", "admin@example.com")


def test_link_needs_no_option(tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("THIRDVOTE_DATA", str(tmp_path))
    with fake_control_socket(
        tmp_path / "control.sock",
        status={"data": str(tmp_path), "dashboard": DASHBOARD_STATUS, "certificates": CERTIFICATES},
    ):
        assert run_thirdvote("dashboard") == 0

    assert capsys.readouterr().out.startswith("http://127.0.0.1:5480/?token=")


def test_wait_ends_when_port_opens_or_times_out(tmp_path, monkeypatch):
    with listen_tcp("127.0.0.1", port=0, ip_version=4, backlog=1) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        assert run_dashboard(tmp_path, "--wait", listen=address) == 0

    monkeypatch.setattr("thirdvote.cli.options.SLOW_STARTUP_TIMEOUT_S", 0.1)
    assert run_dashboard(tmp_path, "--wait", listen=address) == 0


def test_wait_fails_without_arbitrator(tmp_path, monkeypatch):
    monkeypatch.setattr("thirdvote.cli.options.SLOW_STARTUP_TIMEOUT_S", 0.1)

    with pytest.raises(NotRunning):
        run_thirdvote("dashboard", "--wait", "--control", tmp_path / "nothing")


def test_wait_continues_until_process_runs(tmp_path, capsys):
    """The port is open before the dashboard process starts."""
    dashboard = DASHBOARD_STATUS | {"pid": None}
    status = {"data": str(tmp_path), "dashboard": dashboard, "certificates": CERTIFICATES}

    def start_process_after_second_request(requests):
        poll_until(lambda: len(requests) >= 2, "a second request", interval_s=0.01)
        dashboard["pid"] = 7

    with listen_tcp("127.0.0.1", port=0, ip_version=4, backlog=1) as listener:
        _, port = listener.getsockname()
        dashboard["listen"] = f"127.0.0.1:{port}"
        with fake_control_socket(tmp_path / "c", status=status) as requests:
            thread = Thread(target=start_process_after_second_request, args=(requests,))
            thread.start()
            run_thirdvote("dashboard", "--wait", "--control", tmp_path / "c")
            thread.join()

    assert len(requests) > 1
    assert "does not run" not in capsys.readouterr().err


def test_hints_explain_how_to_open_link(tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("SSH_CONNECTION", "198.51.100.7 40000 192.0.2.20 22")
    run_dashboard(tmp_path)
    assert "ssh -L 5480:127.0.0.1:5480 192.0.2.20" in capsys.readouterr().err

    for name in ("SSH_CONNECTION", "DISPLAY", "WAYLAND_DISPLAY"):
        monkeypatch.delenv(name, raising=False)
    run_dashboard(tmp_path)
    assert "ssh -L 5480:127.0.0.1:5480 " in capsys.readouterr().err

    run_dashboard(tmp_path, url="http://127.0.0.1:8080", listen="127.0.0.1:8080")
    assert "*:8080" in capsys.readouterr().err

    run_dashboard(tmp_path, url="https://192.0.2.20:5480", own_certificate=True)
    assert "ab:cd" in capsys.readouterr().err


def test_link_to_stopped_dashboard_has_a_warning(tmp_path, capsys):
    stopped = DASHBOARD_STATUS | {"pid": None, "url": "https://192.0.2.20:5480"}

    assert run_dashboard(tmp_path, dashboard=stopped) == 0

    out, err = capsys.readouterr()
    assert out.startswith("https://192.0.2.20:5480/?token=")
    assert "warning: the dashboard is not running now" in err


def run_notes(directory, *arguments, url="https://192.0.2.20:5480", connected=True):
    """Run `thirdvote dashboard notes` against a fake arbitrator with the cluster "story"."""
    story = ("cluster ffsplit of nodes 1 2", "node 1 joins") if connected else ()
    status = {"data": str(directory), "dashboard": DASHBOARD_STATUS | {"url": url}}
    with fake_control_socket(directory / "c", story, status=status):
        return run_thirdvote("dashboard", "notes", *arguments, "--control", directory / "c")


@pytest.mark.parametrize("arguments", [[], ["story"]])
def test_notes_show_a_picture_without_the_token(tmp_path, capsys, arguments):
    assert run_notes(tmp_path, *arguments) == 0

    (snippet,) = capsys.readouterr().out.splitlines()
    assert "https://192.0.2.20:5480/" in snippet
    assert "story" in snippet
    assert Credentials(tmp_path).token not in snippet


def test_notes_need_a_connected_cluster(tmp_path):
    with pytest.raises(UserError, match="cluster attic is not connected"):
        run_notes(tmp_path, "attic")
    with pytest.raises(UserError, match="no cluster is connected"):
        run_notes(tmp_path, connected=False)


def test_notes_need_an_address_that_browsers_reach(tmp_path):
    with pytest.raises(UserError, match="other pages cannot show a picture") as caught:
        run_notes(tmp_path, url="http://127.0.0.1:5480")

    assert "dashboard-url" in caught.value.hint


def test_password_is_read_from_standard_input(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "sys.stdin", io.TextIOWrapper(io.BytesIO(b"\xef\xbb\xbfcorrect horse battery\r\n"))
    )
    assert run_thirdvote("dashboard", "password", "--data", tmp_path) == 0
    assert Credentials(tmp_path).check_password("correct horse battery")


def test_short_password_is_rejected(tmp_path, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"short\n")))
    with pytest.raises(UserError, match=r"too short\. Use 12 to 128"):
        run_thirdvote("dashboard", "--data", tmp_path, "password")


def test_password_from_settings_cannot_be_changed(tmp_path, monkeypatch):
    monkeypatch.setenv("THIRDVOTE_DASHBOARD_PASSWORD_FILE", "/run/secrets/page")
    with pytest.raises(UserError, match="/run/secrets/page"):
        run_thirdvote("dashboard", "password", "--data", tmp_path)


def test_short_password_fails_before_confirmation(tmp_path, monkeypatch):
    prompts = []
    monkeypatch.setattr("thirdvote.cli.output.can_ask", lambda: True)
    monkeypatch.setattr("getpass.getpass", lambda prompt: prompts.append(prompt) or "short")
    with pytest.raises(UserError, match=r"too short\. Use 12 to 128"):
        run_thirdvote("dashboard", "password", "--data", tmp_path)

    assert len(prompts) == 1


def test_token_is_shown_renewed_and_created(tmp_path, capsys):
    def token(*arguments):
        run_thirdvote("dashboard", "token", "--data", tmp_path, *arguments)
        return capsys.readouterr().out.strip()

    first = token()
    assert token() == first
    assert token("--new") != first
    assert Credentials(tmp_path).is_write_token(token("--act"))


def test_new_write_token_warns_about_previous_one(tmp_path, capsys):
    run_thirdvote("dashboard", "token", "--act", "--data", tmp_path)
    assert capsys.readouterr().err == ""

    run_thirdvote("dashboard", "token", "--act", "--data", tmp_path)
    assert "the earlier token for changes no longer works" in capsys.readouterr().err


def test_notify_test_shows_result_per_target(tmp_path, capsys):
    with FakeWebhookServer() as webhook:
        urls = f"{webhook.url()} smoke://secret"
        exit_code = run_thirdvote("notify", "test", "--data", tmp_path, "--notify", urls)
        webhook.wait(1)

    assert exit_code == 1
    out = capsys.readouterr().out

    assert "Webhook (notify, line 1)       sent" in out
    assert "secret" not in out


@pytest.mark.slow
def test_status_counts_the_test_message_as_sent(tmp_path, capsys):
    with FakeWebhookServer() as webhook:
        for command in ("test", "status"):
            run_thirdvote("notify", command, "--data", tmp_path, "--notify", webhook.url())
    assert "last message" in capsys.readouterr().out


@pytest.mark.slow
def test_status_shows_failed_test_despite_invalid_line(tmp_path, capsys):
    with FakeWebhookServer() as webhook:
        webhook.is_failing = True
        arguments = ("--data", tmp_path, "--notify", f"typo\n{webhook.url()}")
        assert run_thirdvote("notify", "test", *arguments) == 1
    assert "invalid setting" in capsys.readouterr().out

    run_thirdvote("notify", "status", *arguments)
    assert "503" in capsys.readouterr().out


def test_missing_target_hint_names_settings_page(tmp_path, capsys):
    run_thirdvote("notify", "status", "--data", tmp_path)
    assert "nobody gets notifications" in capsys.readouterr().out

    with pytest.raises(UserError, match="none are set up") as caught:
        run_thirdvote("notify", "test", "--data", tmp_path)
    assert "under Settings" in caught.value.hint


def test_notify_test_warns_if_only_arbitrator_has_urls(tmp_path, capsys):
    with (
        fake_control_socket(
            tmp_path / "control.sock",
            status={"settings": {"notify": "set, not shown", "notify-file": ""}},
        ),
        pytest.raises(UserError, match="none are set up"),
    ):
        run_thirdvote("notify", "test", "--data", tmp_path)

    err = capsys.readouterr().err
    assert "the running arbitrator has other settings: notify is set" in err
    assert "set THIRDVOTE_NOTIFY here to the same values as for the arbitrator" in err


@pytest.mark.slow
def test_notify_test_warns_if_arbitrator_lacks_url(tmp_path, capsys, monkeypatch):
    """This happens when the setting was changed without a restart."""
    with (
        FakeWebhookServer() as webhook,
        fake_control_socket(
            tmp_path / "control.sock", status={"settings": {"notify": "", "notify-file": ""}}
        ),
    ):
        monkeypatch.setenv("THIRDVOTE_NOTIFY", webhook.url())
        assert run_thirdvote("notify", "test", "--data", tmp_path) == 0
    assert "the running arbitrator has other settings: notify is not set" in capsys.readouterr().err


def test_notify_status_shows_targets_of_arbitrator(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(time, "time", lambda: 1_800_000_000.0)
    outbox = Outbox(tmp_path)
    targets = parse_targets("json://h/secret-one", "notify")
    outbox.save_target_names(targets)
    record_attempt(outbox, targets[0], time.time() - 70)
    run_thirdvote("notify", "status", "--data", tmp_path)

    assert capsys.readouterr().out.startswith(
        "Webhook (notify, line 1)  last message 1 min 10 s ago"
    )


def test_notify_status_shows_pending_and_failed(tmp_path, capsys, monkeypatch):
    now = 1_800_000_000.0
    monkeypatch.setattr(time, "time", lambda: now)

    def status(*arguments):
        run_thirdvote(
            "notify", "status", "--data", tmp_path, "--notify", "json://h/secret-one", *arguments
        )
        return capsys.readouterr().out

    assert "nothing was sent yet" in status()
    outbox = Outbox(tmp_path)
    targets = parse_targets("json://h/secret-one", "notify")
    item = MessageItem(cluster="office", is_urgent=False, is_well=False, title="node 2 is lost")
    outbox.save(changes={}, time=1.0, items=(item,), targets=targets)
    assert "1 message about to be sent" in status()
    record_failure(outbox, targets[0], "refused", now)
    assert "1 message not sent yet: refused. Tried 1 time, next try in 1 min" in status()
    assert json.loads(status("--json"))[0]["problem"] == "refused"
    (message,) = outbox.get_due_messages(targets[0], now=1e12)  # Long after the retry is due.
    outbox.record_attempt(targets[0], message, None, now - 70)
    assert "last message 1 min 10 s ago" in status()
