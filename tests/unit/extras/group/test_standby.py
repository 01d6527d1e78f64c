"""Tests for a standby's responses and the work that it delegates to child processes."""

import asyncio
import os
import signal
import socket
import syslog
from contextlib import asynccontextmanager
from dataclasses import replace
from threading import Event
from types import SimpleNamespace

import pytest

from tests.support.loop_clock import wait_until
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.common.system import signals
from thirdvote.control_client import ControlClient
from thirdvote.core.settings import CONTROL_SOCKET, Settings
from thirdvote.errors import UserError
from thirdvote.extras.group import shared_settings, standby
from thirdvote.extras.group.election import Leader
from thirdvote.extras.group.member import GroupMember
from thirdvote.extras.group.membership import load_or_create_id
from thirdvote.extras.group.shared_settings import LocalSettings
from thirdvote.extras.group.standby import StandbyArbitrator
from thirdvote.types import Handover

LEADER = Leader(term=7, name="arbiter-a", since="2026-01-31T09:00:00+00:00")


def test_standby_without_terminal_logs_to_syslog(tmp_path, monkeypatch):
    messages = []
    monkeypatch.setattr(syslog, "syslog", lambda priority, text: messages.append(text))
    settings = Settings(
        data=str(tmp_path), ledger="etcd://192.0.2.1", dashboard="off", log_target="syslog"
    )
    arbitrator = StandbyArbitrator(settings, SimpleNamespace(), None)
    arbitrator._log.info("group", "stands by")
    arbitrator._log_writer.close()
    assert messages == ["group: stands by"]


@asynccontextmanager
async def run_standby(directory, leader=LEADER, on_elected=lambda: None, reload=None):
    """Run a real standby, and yield its fake group member and its task."""
    status = {"leads": True, "leader": "arbiter-b", "since": LEADER.since}
    member = SimpleNamespace(
        term=0,
        is_elected=False,
        leader=leader,
        etcd_error=None,
        stop_reason="",
        fatal_error=None,
        files=SimpleNamespace(),
        status=lambda: dict(status),
    )
    settings = Settings(data=str(directory), ledger="etcd://192.0.2.1", dashboard="off")
    async with asyncio.timeout(WAIT_TIMEOUT_S):
        standby = StandbyArbitrator(settings, member, reload, on_elected)
        task = asyncio.create_task(standby.run())
        await asyncio.sleep(0)
        yield member, task
        await standby.close()


def start_term(member):
    """Tell the standby that it leads, which makes its task return True."""
    member.term = LEADER.term + 1
    member.on_change()


async def test_status_reports_leading_only_once_port_is_open(tmp_path):
    """Otherwise a health check would direct nodes to a closed port."""
    async with run_standby(tmp_path) as (member, task):
        member.term = 8
        member.roster = SimpleNamespace(list_members=lambda has_leader: ["nobody leads"])
        with ControlClient(tmp_path / CONTROL_SOCKET) as client:
            response = await asyncio.to_thread(client.request, {"command": "status"})
        assert response["status"]["group"] == {
            "leads": False,
            "leader": None,
            "since": None,
            "elected": socket.gethostname(),
            "members": ["nobody leads"],
        }
        member.on_change()
        assert await task


async def test_standby_closes_an_open_key(tmp_path):
    key = tmp_path / "group.key"
    key.touch()
    key.chmod(0o644)
    async with run_standby(tmp_path) as (member, task):
        await wait_until(lambda: key.stat().st_mode & 0o777 == 0o600)
        start_term(member)
        await task
    assert (tmp_path / "exposed").read_text() == "group.key\n"


async def test_rejected_arbitrator_does_not_notify_ready(tmp_path, monkeypatch):
    """`systemctl restart` then fails and points to the log."""
    notifications = []
    monkeypatch.setattr(standby.systemd, "notify", notifications.append)
    async with run_standby(tmp_path, leader=None) as (member, task):
        member.stop_reason = "another group"
        member.fatal_error = UserError("another group")
        member.on_change()
        assert not await task
    assert notifications == []


async def test_standby_prepares_once_while_awaiting_last_leader(tmp_path):
    prepared = asyncio.Semaphore(0)
    async with run_standby(tmp_path, on_elected=prepared.release) as (member, task):
        member.is_elected = True
        member.on_change()
        await prepared.acquire()
        member.on_change()
        await asyncio.sleep(0)
        start_term(member)
        assert await task

    assert prepared.locked(), "the standby prepared twice"


async def test_slow_reload_does_not_prevent_leading(tmp_path):
    """The read may hang on a network drive. The settings are reloaded once the arbitrator leads."""
    started = Event()
    resume = Event()

    def reload():
        started.set()
        resume.wait(WAIT_TIMEOUT_S)

    async with run_standby(tmp_path, reload=reload) as (member, task):
        os.kill(os.getpid(), signal.SIGHUP)
        await asyncio.to_thread(started.wait, WAIT_TIMEOUT_S)
        member.is_elected = True
        start_term(member)
        assert await task
    assert not resume.is_set()

    # The leader installs its own handlers, which receive what was deferred.
    handled = []
    signals.install_handlers(
        asyncio.get_running_loop(), lambda: None, lambda: handled.append("reload")
    )
    await asyncio.sleep(0)
    assert handled == ["reload"]
    resume.set()


async def test_signals_during_election_are_deferred(tmp_path):
    """PID 1 in a container ignores signals for which it has no handler."""
    async with run_standby(tmp_path) as (member, task):
        member.is_elected = True
        os.kill(os.getpid(), signal.SIGHUP)
        await asyncio.sleep(0.01)
        start_term(member)
        assert await task
    os.kill(os.getpid(), signal.SIGTERM)

    # The leader installs its own handlers, which receive what was deferred.
    handled = []
    signals.install_handlers(
        asyncio.get_running_loop(), lambda: handled.append("end"), lambda: handled.append("reload")
    )
    await asyncio.sleep(0)
    assert handled == ["end", "reload"]


def test_starting_arbitrator_knows_leader(tmp_path):
    """It fetches the group's files before it campaigns."""
    member = GroupMember(Settings(data=str(tmp_path), ledger="etcd://192.0.2.1"))
    member.roster.leader = LEADER
    assert member.status()["leader"] == LEADER.name


async def test_standby_without_etcd_restarts_without_delay(tmp_path):
    """It stops trying to reach etcd before the timeout for its final request expires."""
    member = GroupMember(
        Settings(data=str(tmp_path), ledger=f"etcd://127.0.0.1:{free_port()}/main")
    )
    member.start()
    await wait_until(lambda: member.etcd_error is not None)

    member.request_shutdown(will_restart=True)
    await member.close()
    assert member._election_task.done()
    assert not member.will_exit


@pytest.mark.parametrize(
    ("others", "notifies"),
    [
        ([], False),
        (["leads"], False),
        (["stands_by", "gone"], False),
        (["gone"], True),
        (["gone", "stopped"], True),
    ],
)
def test_only_last_arbitrator_notifies_on_exit(tmp_path, others, notifies, monkeypatch):
    calls = []
    monkeypatch.setattr(
        standby.child_process,
        "call_in_subprocess",
        lambda target, *arguments, timeout_s: calls.append(arguments),
    )
    members = [
        {"state": "stands_by", "is_this": True},
        *({"state": state, "is_this": False} for state in others),
    ]
    settings = Settings(data=str(tmp_path), notify="json://192.0.2.1", enroll_password="secret")
    standby.notify_last_arbitrator_down(
        settings,
        SimpleNamespace(status=lambda: {"members": members}),
        UserError("the files are damaged"),
    )

    assert len(calls) == (1 if notifies else 0)
    assert "secret" not in str(calls), "the enrolment password must not be passed on"


async def test_local_settings_are_resent_until_accepted(tmp_path, monkeypatch):
    """A leader of version 0.1.0 rejects them."""
    (tmp_path / "pki").mkdir()
    settings = Settings(data=str(tmp_path), ledger="etcd://192.0.2.1", handover=Handover.FAST)
    calls = []
    rejections = 3
    logged = []
    log = SimpleNamespace(warning=lambda event, text: logged.append(text))

    async def fake_call(target, data, leader, local, *, timeout_s):
        calls.append((leader, local.values))
        if len(calls) <= rejections:
            raise UserError("unknown command settings", "")
        shared_settings.merge_report(str(data), local)

    monkeypatch.setattr(standby.child_process, "call_in_subprocess_async", fake_call)
    monkeypatch.setattr(standby, "SETTINGS_SYNC_DELAY_S", 0.001)
    monkeypatch.setattr(standby, "SETTINGS_SYNC_RETRY_S", 0.001)
    clone_detector = SimpleNamespace(is_unique=False)
    member = SimpleNamespace(leader=LEADER, identity=SimpleNamespace(clone_detector=clone_detector))
    sharing = asyncio.create_task(standby.share_settings(settings, member, log))
    await asyncio.sleep(0.05)
    assert not calls, "a possible clone must not send its settings"

    clone_detector.is_unique = True
    await wait_until(lambda: not shared_settings.pending_reports(settings))
    await asyncio.sleep(0.1)  # time for many more calls
    sharing.cancel()

    assert calls == [("arbiter-a", {"handover": "fast"})] * (rejections + 1)
    assert logged == [
        "changes to this arbitrator's settings do not apply to the group yet: "
        "unknown command settings"
    ]


def test_change_soon_after_joining_applies(tmp_path):
    """The group does not have this member's settings yet.

    On first contact, it adopts only those that lengthen a wait.
    """
    (tmp_path / "pki").mkdir()
    shared_settings.merge_report(
        str(tmp_path), LocalSettings("1", "arbiter-a", {"late-answers": "off", "handover": "safe"})
    )
    load_or_create_id(tmp_path)

    initial = Settings(data=str(tmp_path), handover=Handover.FAST)
    shared_settings.store_initial(initial)
    settings = replace(initial, late_answers=True, given=("late-answers",))
    shared_settings.store_initial(settings)
    pending = [dict(local.values) for local in shared_settings.pending_reports(settings)]
    assert pending == [{"handover": "fast"}, {"handover": "fast", "late-answers": "on"}]

    shared_settings.merge_local(settings)
    assert shared_settings.read(str(tmp_path)).values == {"handover": "safe", "late-answers": "on"}
    assert not shared_settings.pending_reports(settings)
