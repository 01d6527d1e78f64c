"""Tests for the file that stores node names and reported timeouts across restarts."""

from __future__ import annotations

import asyncio
import errno
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager

import pytest

from tests.support.loop_clock import advance_loop_clock, settle, wait_until
from tests.support.servers.arbitrator import run_arbitrator
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.arbitrator.clusters import metadata_file
from thirdvote.arbitrator.clusters.metadata_file import MetadataPersister
from thirdvote.common.storage.database import BROKEN_SUFFIX
from thirdvote.control_client import CONTROL_TIMEOUT_S
from thirdvote.core.model.node_names import SOURCE_ADMINISTRATOR, SOURCE_CLUSTER, names_by_id
from thirdvote.core.portable.quorum_device import Dependency
from thirdvote.core.portable.reported_timeouts import ReportedTimeouts
from thirdvote.types import ClusterName

PROD = ClusterName(b"prod")
TIMEOUTS = ReportedTimeouts(
    token_ms=5_000,
    timeout_ms=2_000,
    sync_timeout_ms=30_000,
    wait_for_all=False,
    direct=True,
    dependencies=(Dependency("arbitrator", 1),),
    config_version=4,
    reported_on="2026-12-22",
    votes=((0, 1), (1, 1)),
    proxmox=True,
)


@pytest.fixture(autouse=True)
def no_write_delay(monkeypatch):
    monkeypatch.setattr(metadata_file, "WRITE_DELAY_S", 0.0)


@pytest.fixture
def path(tmp_path):
    return tmp_path / "names.jsonl"


@asynccontextmanager
async def run_persister(path):
    """Run an arbitrator that persists its metadata in `path`."""
    async with run_arbitrator() as harness:
        persister = MetadataPersister(path, harness.arbitrator)
        try:
            yield harness
        finally:
            await persister.stop()


def read_json_lines(path):
    return [json.loads(line) for line in path.read_text().splitlines()]


async def restart_and_read_names(path, cluster="prod"):
    """Return the cluster's node names and the log of a newly started arbitrator."""
    async with run_persister(path) as harness:
        return dict(harness.arbitrator.records.names.get(cluster).by_node), "\n".join(harness.log)


async def test_names_survive_a_restart(path):
    async with run_persister(path) as harness:
        harness.arbitrator.records.set_node_names(
            PROD, SOURCE_CLUSTER, {1: "pve1", 2: "pve2"}, config_version=4
        )
        await wait_until(path.exists)
        harness.arbitrator.records.set_node_names(
            PROD, SOURCE_ADMINISTRATOR, {2: "Zürich"}, requester="anna"
        )
    assert path.stat().st_mode & 0o777 == 0o600
    assert read_json_lines(path) == [
        {"thirdvote-names": 1},
        {
            "cluster": "prod",
            "names": {"administrator": {"2": "Zürich"}, "cluster": {"1": "pve1", "2": "pve2"}},
            "config_version": 4,
        },
    ]

    names, log = await restart_and_read_names(path)
    assert names == {1: "pve1", 2: "Zürich"}
    assert log == ""


@pytest.mark.parametrize(
    ("reported", "names"), [(4, {1: "pve1"}), (5, {})], ids=["same", "changed"]
)
async def test_names_from_older_config_are_not_authoritative(path, reported, names):
    async with run_persister(path) as harness:
        harness.arbitrator.records.set_node_names(
            PROD, SOURCE_CLUSTER, {1: "pve1"}, config_version=4
        )
        harness.arbitrator.records.on_config_reported(PROD, names={}, version=reported)
    async with run_persister(path) as harness:
        assert (
            names_by_id(harness.arbitrator.records.names.get_authoritative_names("prod")) == names
        )
        assert harness.arbitrator.records.names.get("prod").by_node == {1: "pve1"}


async def test_names_from_version_0_3_are_not_authoritative(path):
    """That version kept the old name when a node was renamed."""
    path.write_text(
        '{"thirdvote-names": 1}\n'
        '{"cluster": "prod", "names": {"administrator": {"1": "up"}, "cluster": {"2": "pve2"}}}\n'
    )
    async with run_persister(path) as harness:
        assert names_by_id(harness.arbitrator.records.names.get("prod").current) == {
            1: "up",
            2: "pve2",
        }
        assert names_by_id(harness.arbitrator.records.names.get_authoritative_names("prod")) == {
            1: "up"
        }


async def test_save_warns_that_names_will_be_lost(path, monkeypatch):
    async with run_persister(path) as harness:
        harness.arbitrator.records.set_node_names(
            PROD, SOURCE_ADMINISTRATOR, {2: "upstairs"}, requester="anna"
        )
        with monkeypatch.context() as patch:
            patch.setattr(metadata_file, "write_atomically", raise_disk_full)
            warning = await harness.arbitrator.records.save()
        assert "is lost at the next restart" in warning

        warning = await harness.arbitrator.records.save()
        assert warning == ""

    names, _ = await restart_and_read_names(path)
    assert names == {2: "upstairs"}


def raise_disk_full(*_):
    raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.parametrize("name", [b"b\xfcro", b"a\\b", b"x" * 300])
async def test_timeouts_of_an_escaped_name_survive_a_restart(path, name):
    async with run_persister(path) as harness:
        harness.arbitrator.records.set_reported_timeouts(ClusterName(name), TIMEOUTS)
    async with run_persister(path) as harness:
        assert harness.arbitrator.voting.get_reported_timeouts() == {name: TIMEOUTS}


async def test_reported_timeouts_survive_a_restart(path):
    async with run_persister(path) as harness:
        harness.arbitrator.records.set_reported_timeouts(PROD, TIMEOUTS)
        harness.arbitrator.records.set_node_names(PROD, SOURCE_CLUSTER, {1: "pve1"})
    expected = {
        "token": 5000,
        "timeout": 2000,
        "sync_timeout": 30000,
        "wait_for_all": False,
        "direct": True,
        "dependencies": [{"part": "arbitrator", "node": 1}],
        "config_version": 4,
        "told_on": "2026-12-22",
        "votes": [[0, 1], [1, 1]],
        "proxmox": True,
    }
    _header, *records = read_json_lines(path)
    assert records == [
        {
            "cluster": "prod",
            "names": {"cluster": {"1": "pve1"}},
            "config_version": None,
            "times": expected,
        }
    ]

    async with run_persister(path) as harness:
        assert harness.arbitrator.voting.get_reported_timeouts() == {PROD: TIMEOUTS}
        harness.arbitrator.records.forget(PROD)
    assert "times" not in path.read_text()


async def test_invalid_timeouts_are_reported_and_names_kept(path):
    path.write_text(
        '{"thirdvote-names": 1}\n'
        '{"cluster": "prod", "names": {"cluster": {"1": "pve1"}}, "times": {"token": -1}}\n'
    )
    async with run_persister(path) as harness:
        assert harness.arbitrator.voting.get_reported_timeouts() == {}
        assert harness.arbitrator.records.names.get("prod").by_node == {1: "pve1"}
        (warning,) = (line for line in harness.log if "cannot be read" in line)
    assert all(text in warning for text in ("prod", "the timeouts", "tune"))
    assert '"token": -1' in path.with_name(path.name + BROKEN_SUFFIX).read_text()

    assert await restart_and_read_names(path) == ({1: "pve1"}, "")


async def test_forgotten_cluster_keeps_names_for_its_events(path):
    async with run_persister(path) as harness:
        harness.arbitrator.records.set_node_names(PROD, SOURCE_CLUSTER, {1: "pve1"})
        await wait_until(path.exists)
        harness.arbitrator.records.names.forget("prod")
    async with run_persister(path) as harness:
        names = harness.arbitrator.records.names.get("prod")
        assert names.by_node == {1: "pve1"}
        assert names.current == ()
        assert harness.arbitrator.records.names.get_authoritative_names("prod") == ()


async def test_readable_lines_of_corrupt_file_are_loaded(path):
    valid_line = '{"cluster": "prod", "names": {"cluster": {"1": "pve1", "2": "node 1"}}}'
    corrupt = (
        f'{{"thirdvote-names": 1}}\n{{"cluster": "x", "names": 5}}\n{valid_line}\n\xff\x00{{"clus'
    )
    path.write_text(corrupt, encoding="latin-1")
    names, log = await restart_and_read_names(path)
    assert names == {1: "pve1"}
    assert (
        f"{path}, with the names of nodes, was damaged and is now names.jsonl.broken; "
        "the names of 1 clusters could be read" in log
    )
    assert path.with_name("names.jsonl.broken").read_text(encoding="latin-1") == corrupt

    # The next start finds a repaired file.
    names, log = await restart_and_read_names(path)
    assert names == {1: "pve1"}
    assert log == ""


@pytest.mark.parametrize(
    "content",
    ["", "\n", "[]", '{"thirdvote-names": "1"}', "[" * 100_000, "x" * 3_000_000, "\n" * 10_000_000],
    ids=["empty", "blank", "array", "bad version", "deep nesting", "long line", "many lines"],
)
async def test_unparsable_file_does_not_prevent_startup(path, content):
    path.write_text(content)
    names, log = await restart_and_read_names(path)
    assert names == {}
    assert "was damaged" in log


async def test_file_of_newer_version_is_not_modified(path):
    path.write_text('{"thirdvote-names": 2}\nsomething new\n')
    async with run_persister(path) as harness:
        assert any("a later version of thirdvote has written it" in line for line in harness.log)
        harness.arbitrator.records.set_node_names(PROD, SOURCE_CLUSTER, {1: "pve1"})
        assert harness.arbitrator.records.names.get("prod").by_node == {1: "pve1"}
    assert path.read_text().endswith("something new\n")


async def test_write_error_is_logged_once_and_retried(path, monkeypatch):
    monkeypatch.setattr(metadata_file, "WRITE_RETRY_S", 0.0)
    # A directory in place of the temporary file makes each write fail.
    temporary_path = path.with_name(".new-names.jsonl")
    temporary_path.mkdir()
    async with run_persister(path) as harness:
        harness.arbitrator.records.set_node_names(PROD, SOURCE_CLUSTER, {1: "pve1"})
        await wait_until(lambda: any("cannot be written" in line for line in harness.log))

        temporary_path.rmdir()
        await wait_until(path.exists)
        await wait_until(lambda: any("can be written to" in line for line in harness.log))
        assert sum("cannot be written" in line for line in harness.log) == 1


async def test_unreadable_file_is_not_replaced(path):
    path.mkdir()
    async with run_persister(path) as harness:
        assert any("cannot be used: is a directory" in line for line in harness.log)
        harness.arbitrator.records.set_node_names(PROD, SOURCE_CLUSTER, {1: "pve1"})
    assert path.is_dir()


async def test_nodes_that_may_be_off_survive_a_restart(path):
    async with run_persister(path) as harness:
        harness.arbitrator.records.set_may_be_off(PROD, 2, "root", allowed=True, for_s=90)
    async with run_persister(path) as harness:
        assert harness.arbitrator.records.get("prod").may_be_off == {2: 90}
        harness.arbitrator.records.forget(PROD)
    assert read_json_lines(path) == [{"thirdvote-names": 1}]


class GatedExecutor(ThreadPoolExecutor):
    """Holds back the first call until `gate` is set, like a thread that gets no processor."""

    def __init__(self):
        super().__init__()
        self.gate = threading.Event()
        self.futures = []

    def submit(self, function, *arguments):
        is_first = not self.futures

        def call():
            assert not is_first or self.gate.wait(WAIT_TIMEOUT_S)
            return function(*arguments)

        self.futures.append(super().submit(call))
        return self.futures[-1]

    async def open_gate_last(self):
        """Let all later calls finish, and then the first one."""
        await settle()
        await wait_until(lambda: all(future.done() for future in self.futures[1:]))
        self.gate.set()
        await wait_until(self.futures[0].done)


def install_gated_executor():
    executor = GatedExecutor()
    asyncio.get_running_loop().set_default_executor(executor)
    return executor


async def start_change(harness, node):
    """Let a node be off, and return the task that saves this, as a request does."""
    harness.arbitrator.records.set_may_be_off(PROD, node, "root", allowed=True)
    saving = asyncio.create_task(harness.arbitrator.records.save())
    await settle()
    return saving


@pytest.mark.parametrize("is_cancelled", [False, True], ids=["awaited", "cancelled"])
async def test_slow_write_does_not_undo_a_later_change(path, is_cancelled):
    async with run_persister(path) as harness:
        executor = install_gated_executor()
        first = await start_change(harness, 1)
        if is_cancelled:
            first.cancel()
        second = await start_change(harness, 2)

        await executor.open_gate_last()

        assert await second == ""
        assert read_json_lines(path)[1]["may_be_off"] == [1, 2]


async def test_changes_on_a_stalled_disk_are_saved_later(path):
    async with run_persister(path) as harness:
        executor = install_gated_executor()
        requests = [await start_change(harness, node) for node in (1, 2)]

        await advance_loop_clock(CONTROL_TIMEOUT_S - 1)
        await settle()
        warnings = [request.result() for request in requests if request.done()]
        executor.gate.set()

        assert len(warnings) == 2
        assert all("applies, but is not saved yet" in warning for warning in warnings)
        await wait_until(lambda: path.exists() and read_json_lines(path)[1]["may_be_off"] == [1, 2])


async def test_stop_waits_for_a_write_that_is_under_way(path):
    async with run_arbitrator() as harness:
        persister = MetadataPersister(path, harness.arbitrator)
        executor = install_gated_executor()
        harness.arbitrator.records.set_may_be_off(PROD, 2, "root", allowed=True)
        await wait_until(lambda: executor.futures)

        stopping = asyncio.create_task(persister.stop())
        await settle()
        has_stopped_early = stopping.done()
        executor.gate.set()
        await stopping

    assert not has_stopped_early
    assert read_json_lines(path)[1]["may_be_off"] == [2]


async def test_failed_write_of_a_cancelled_request_is_repeated(path, monkeypatch):
    async with run_persister(path) as harness:
        executor = install_gated_executor()
        with monkeypatch.context() as patch:
            patch.setattr(metadata_file, "write_atomically", raise_disk_full)
            (await start_change(harness, 2)).cancel()
            await executor.open_gate_last()

    assert read_json_lines(path)[1]["may_be_off"] == [2]


async def test_change_after_a_handover_gets_a_warning(path):
    async with run_arbitrator() as harness:
        persister = MetadataPersister(path, harness.arbitrator)
        executor = install_gated_executor()
        in_time = await start_change(harness, 1)

        persister.on_handover()
        too_late = await start_change(harness, 2)
        executor.gate.set()

        assert await in_time == ""
        assert "may be lost" in await too_late
        await persister.stop()


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        *(
            ({"off_limits": {"2": limit}}, "node 2 may now stay off for any time")
            for limit in (0, -5, 1.5, "14h", True, None, 10**9)
        ),
        ({"off_limits": [50_400]}, "node 2 may now stay off for any time"),
        ({"may_be_off": ["2"]}, "every shutdown is now reported"),
        ({"off_limits": {"1": 86_400, "3": 86_400, "4": 86_400, "2": "x"}}, "'x' is not valid"),
        ({"retired": {"kind": "revoked"}}, "revoked or removed"),
        ({"retired": "x"}, "revoked or removed"),
        ({"names": {"cluster": {"1": "pve1", "2": "<b>"}}}, "the name of node 2"),
    ],
)
async def test_invalid_value_is_logged_once_and_names_kept(path, fields, expected):
    entry = {"cluster": "prod", "names": {"cluster": {"1": "pve1"}}, "may_be_off": [2]} | fields
    content = f'{{"thirdvote-names": 1}}\n{json.dumps(entry)}\n'
    path.write_text(content)

    names, log = await restart_and_read_names(path)

    assert names == {1: "pve1"}
    (warning,) = (line for line in log.splitlines() if "cannot be read" in line)
    assert all(text in warning for text in ("prod", str(path), expected))
    assert path.with_name(path.name + BROKEN_SUFFIX).read_text() == content
    assert await restart_and_read_names(path) == ({1: "pve1"}, "")


async def test_invalid_limit_does_not_affect_another_node(path):
    entry = {"cluster": "prod", "names": {}, "may_be_off": [1, 2], "off_limits": {"1": 0, "2": 90}}
    path.write_text(f'{{"thirdvote-names": 1}}\n{json.dumps(entry)}\n')
    async with run_persister(path) as harness:
        assert harness.arbitrator.records.get("prod").may_be_off == {1: None, 2: 90}
