"""Tests for the life cycle of an arbitrator in a group."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tests.support.ports import free_port
from thirdvote.arbitrator import resources
from thirdvote.arbitrator.ledger.file import LedgerFile
from thirdvote.arbitrator.ledger.link import open_ledger
from thirdvote.common.net.tcp import listen_tcp
from thirdvote.core.settings import LEDGER_FILE, SHARED_DIRECTORIES, Settings
from thirdvote.extras.group import group_mode, shared_settings
from thirdvote.extras.group.member import GroupMember
from thirdvote.extras.group.process import LeadingProcess
from thirdvote.types import Handover, TlsSupport


@pytest.mark.parametrize("is_stopped", [False, True])
async def test_arbitrator_stopped_during_startup_does_not_lead(tmp_path, monkeypatch, is_stopped):
    """The control socket accepts a stop while the certificates load.

    If the arbitrator started to lead anyway, nothing would stop it.
    """
    settings = Settings(
        data=str(tmp_path),
        ledger="etcd://192.0.2.1",
        listen_host="127.0.0.1",
        listen_port=free_port(),
        dashboard="off",
    )
    member = GroupMember(settings)
    lead = AsyncMock()

    def load_certificates():
        if is_stopped:
            member.request_shutdown()

    preloader = SimpleNamespace(start=None, finish=load_certificates)
    elected_standby = SimpleNamespace(run=AsyncMock(return_value=True), close=AsyncMock())
    monkeypatch.setattr(member, "start", lambda: None)
    monkeypatch.setattr(member.files, "sync_while", AsyncMock(return_value=True))
    monkeypatch.setattr(group_mode, "CertificatePreloader", lambda settings: preloader)
    monkeypatch.setattr(group_mode, "StandbyArbitrator", lambda *_: elected_standby)
    monkeypatch.setattr(group_mode, "lead", lead)

    result = await group_mode._run_member(settings, None, member)

    assert result is None
    assert lead.called is not is_stopped


@asynccontextmanager
async def unstarted_leader(settings):
    """Yield a real LeadingProcess that has a local ledger and never contacts etcd."""
    with listen_tcp("127.0.0.1", 0, 4, 1) as port:
        opened = resources.open_resources(settings, port)
        with opened.control_socket:
            ledger = await open_ledger(LedgerFile(Path(settings.data) / LEDGER_FILE), settings)
            process = LeadingProcess(opened, ledger, None, GroupMember(settings))
            try:
                yield process
            finally:
                await process._stop()


async def test_group_settings_apply_after_failed_reload(tmp_path, monkeypatch):
    """Another arbitrator changed the settings while the leader was reloading its own."""
    monkeypatch.setattr(resources, "raise_fd_limit", lambda: 1_024)
    settings = Settings(
        data=str(tmp_path),
        ledger=f"etcd://127.0.0.1:{free_port()}",
        tls=TlsSupport.UNSUPPORTED,
        history=False,
    )
    report = shared_settings.LocalSettings("2", "other", {"handover": "fast"})

    async with unstarted_leader(settings) as process:
        async with process._reload_lock:
            (tmp_path / SHARED_DIRECTORIES[0]).mkdir(exist_ok=True)
            shared_settings.merge_report(settings.data, report)
            settings_check = asyncio.create_task(process._apply_shared_settings())
            await asyncio.sleep(0)
            assert process._settings == settings

        await settings_check
        assert process._settings == replace(settings, handover=Handover.FAST)


async def test_stopping_leader_warns_about_a_late_change(tmp_path, monkeypatch):
    """The control socket stays open after the last upload, so the successor lacks this change."""
    monkeypatch.setattr(resources, "raise_fd_limit", lambda: 1_024)
    ledger = f"etcd://127.0.0.1:{free_port()}"
    settings = Settings(str(tmp_path), ledger=ledger, tls=TlsSupport.UNSUPPORTED, history=False)

    async with unstarted_leader(settings) as process:
        assert await process._server.records.save() == ""
        await process._stop_voting()
        assert "may be lost" in await process._server.records.save()
