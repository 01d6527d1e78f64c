"""Tests for the node service without Corosync.

`tests/e2e/test_node_daemon.py` covers real nodes.
"""

import asyncio
import ctypes
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.support.samples.tls_material import make_authority
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.shared_libraries import find_shared_library
from thirdvote.certificates.paths import NODE_AUTHORITY, NODE_CERTIFICATE, NODE_KEY
from thirdvote.cli.output import EXIT_USAGE
from thirdvote.common.qdevice.advanced import AdvancedSettings
from thirdvote.common.qdevice.settings import DeviceSettings
from thirdvote.common.system.log import FORMATTERS, LEVELS, EventLog
from thirdvote.core.protocol.client_session import NodeIdentity
from thirdvote.core.settings import Limits
from thirdvote.errors import UserError
from thirdvote.extras.node_daemon import service
from thirdvote.extras.node_daemon.command import EXIT_NOT_CONFIGURED
from thirdvote.extras.node_daemon.configuration import NoDeviceError
from thirdvote.extras.node_daemon.libcorosync import CorosyncError, CsError
from thirdvote.extras.node_daemon.service import (
    EXIT_FAILURE,
    EXIT_OK,
    REEXEC,
    UNIT_ENV_VAR,
    NodeOptions,
    NodeService,
    create_tls_context,
)
from thirdvote.types import Algorithm, ClusterName, NodeId, TieBreaker, TieBreakerMode, TlsSupport

UNIT_FILE = Path(__file__).parents[4] / "packaging" / "systemd" / "thirdvote-node.service"


def test_unit_excludes_stock_daemon_and_futile_restarts():
    lines = UNIT_FILE.read_text(encoding="utf-8").splitlines()
    after_units = {
        word
        for line in lines
        if line.startswith("After=")
        for word in line.partition("=")[2].split()
    }
    assert "Conflicts=corosync-qdevice.service" in lines
    assert "corosync-qdevice.service" in after_units, "the two daemons could overlap"
    assert f"RestartPreventExitStatus={EXIT_USAGE} {EXIT_NOT_CONFIGURED}" in lines
    assert f"Environment={UNIT_ENV_VAR}=%n" in lines


def test_unit_stops_before_and_starts_after_corosync():
    """Restarting Corosync under a running daemon costs the other node 0.5 s of quorum."""
    lines = UNIT_FILE.read_text(encoding="utf-8").splitlines()
    assert "PartOf=corosync.service" in lines
    assert "After=network-online.target corosync.service" in lines, (
        "the daemon must stop before Corosync"
    )
    assert "WantedBy=multi-user.target corosync.service" in lines, (
        "PartOf= stops the daemon, but does not start it"
    )


COROSYNC_DOWN = CorosyncError(CsError.LIBRARY, "cmap_initialize")


class FakeDaemon:
    """A replacement for the daemon.

    Each start raises the next of `errors`; after the last one, the service is stopped.
    """

    core = SimpleNamespace(settings=SimpleNamespace(host="192.0.2.20", port=5403))
    is_device_removed = False
    failure_reason = ""

    def __init__(self, monkeypatch, directory, *errors):
        self.errors = list(errors)
        self.close_count = 0
        self.ended = self
        self.log_lines = []
        self.notifications = []
        self._directory = directory
        monkeypatch.setattr(service, "Daemon", lambda *_: self)
        monkeypatch.setattr(service, "RETRY_INTERVAL_S", 0.001)
        monkeypatch.setattr(service, "notify", self.notifications.append)

    async def start(self):
        if self.errors:
            raise self.errors.pop(0)

    async def wait(self):
        os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.Event().wait()

    def stop(self):
        pass

    async def close(self):
        self.close_count += 1

    def run_service(self, exit_with_corosync=False):
        """Run the real service with this daemon, and return the exit status."""
        log = EventLog(self.log_lines.append, FORMATTERS["text"], LEVELS["info"], Limits())
        options = NodeOptions(
            AdvancedSettings(local_socket_file=str(self._directory / "s")),
            exit_with_corosync=exit_with_corosync,
        )
        return asyncio.run(asyncio.wait_for(NodeService(options, log).run(), WAIT_TIMEOUT_S))


def test_service_waits_for_corosync_and_logs_once(tmp_path, monkeypatch):
    daemon = FakeDaemon(monkeypatch, tmp_path, COROSYNC_DOWN, COROSYNC_DOWN, COROSYNC_DOWN)

    status = daemon.run_service()

    assert status == EXIT_OK
    assert daemon.close_count == 4  # three failed starts and the successful one
    assert sum("waits for Corosync" in line for line in daemon.log_lines) == 1
    assert [text.partition(":")[0] for text in daemon.notifications] == [
        "READY=1",  # units that start after this one need not wait
        "STATUS=waits for Corosync",
        "READY=1",
        "STATUS=registered with Corosync",
        "STOPPING=1",
    ]
    assert not (tmp_path / "s").exists()


def test_service_exits_with_corosync_under_stock_name(tmp_path, monkeypatch):
    daemon = FakeDaemon(monkeypatch, tmp_path, COROSYNC_DOWN)

    status = daemon.run_service(exit_with_corosync=True)

    assert status == EXIT_FAILURE
    assert any("ends without Corosync" in line for line in daemon.log_lines)


def test_daemon_reexecs_after_corosync_update(tmp_path, monkeypatch):
    daemon = FakeDaemon(monkeypatch, tmp_path, COROSYNC_DOWN)
    monkeypatch.setattr(service, "has_old_libraries", lambda: True)

    status = daemon.run_service()

    assert status == REEXEC
    assert "STOPPING=1" not in daemon.notifications, "systemd would kill the process after a while"


@pytest.mark.parametrize("error", [UserError("there is no quorum.device.model"), NoDeviceError()])
def test_configuration_error_on_first_start_is_fatal(tmp_path, monkeypatch, error):
    daemon = FakeDaemon(monkeypatch, tmp_path, COROSYNC_DOWN, error)
    with pytest.raises(type(error)):
        daemon.run_service()
    assert daemon.close_count == 2


class RemovedDeviceDaemon(FakeDaemon):
    """A daemon that starts once, and then finds that its device has been removed."""

    is_device_removed = True

    async def wait(self):
        self.errors.append(NoDeviceError())


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (None, "thirdvote-node.service does not start at boot any more"),
        (FileNotFoundError("no systemctl"), "thirdvote-node.service still starts at boot"),
    ],
    ids=["disabled", "systemctl fails"],
)
def test_unit_is_disabled_after_device_is_removed(tmp_path, monkeypatch, error, message):
    daemon = RemovedDeviceDaemon(monkeypatch, tmp_path)
    log = EventLog(daemon.log_lines.append, FORMATTERS["text"], LEVELS["info"], Limits())
    run_program = Mock(side_effect=error)
    monkeypatch.setattr(subprocess, "run", run_program)
    monkeypatch.setattr(service, "open_log", lambda *_: (log, Mock()))
    monkeypatch.setattr(service, "gc", Mock())  # `gc.freeze` would affect later tests.
    monkeypatch.setattr(service, "has_old_libraries", lambda: False)
    monkeypatch.setenv(UNIT_ENV_VAR, "thirdvote-node.service")
    advanced = AdvancedSettings(local_socket_file=str(tmp_path / "s"))

    status = service.run(NodeOptions(advanced, real_time=False))

    assert status == EXIT_OK
    assert run_program.call_args.args == (
        ["systemctl", "disable", "--quiet", "thirdvote-node.service"],
    )
    assert any("the quorum device was removed" in line for line in daemon.log_lines)
    assert message in daemon.log_lines[-1]


def can_load(library):
    try:
        ctypes.CDLL(library)
    except OSError:
        return False
    return True


needs_libcmap = pytest.mark.skipif(
    not can_load("libcmap.so.4"), reason="needs Corosync's libraries (Debian: libcmap4)"
)


@contextmanager
def real_node_process(tmp_path, *options, **environment):
    """Run `thirdvote node`, and kill it on exit regardless of what it is waiting for."""
    command = [sys.executable, "-m", "thirdvote", "node", "--no-real-time"]
    # Use private paths, because other daemons may be running on this machine.
    command += ["--set", f"local_socket_file={tmp_path}/s", "--set", f"lock_file={tmp_path}/pid"]
    command += options
    environment = {**os.environ, "THIRDVOTE_COLOR": "never", **environment}
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=environment) as process:
        try:
            yield process
        finally:
            process.kill()


@needs_libcmap
def test_second_daemon_fails_and_first_stops_on_sigterm(tmp_path):
    with real_node_process(tmp_path) as first:
        assert "looks for Corosync" in first.stderr.readline()
        with real_node_process(tmp_path, "--set", f"lock_file={tmp_path}/other") as second:
            _, stderr = second.communicate(timeout=WAIT_TIMEOUT_S)
        assert second.returncode == 1
        assert "another program answers on the socket" in stderr
        first.send_signal(signal.SIGTERM)
        first.communicate(timeout=WAIT_TIMEOUT_S)
    assert not (tmp_path / "s").exists()


@needs_libcmap
@pytest.mark.slow
def test_process_reexecs_to_load_replaced_library(tmp_path):
    libraries = tmp_path / "libraries"
    libraries.mkdir()
    library = libraries / "libcmap.so.4"
    update = libraries / "libcmap.so.4.dpkg-new"
    shutil.copyfile(find_shared_library("libcmap.so.4"), library)
    with real_node_process(tmp_path, LD_LIBRARY_PATH=str(libraries)) as process:
        assert "looks for Corosync" in process.stderr.readline()
        assert "waits for Corosync" in process.stderr.readline()

        # Replace the library as dpkg does.
        shutil.copyfile(library, update)
        update.replace(library)
        log_line = process.stderr.readline()
        assert "restarts, to load the libraries of the updated Corosync" in log_line
        assert "looks for Corosync" in process.stderr.readline()
        assert "waits for Corosync" in process.stderr.readline()

        maps = Path(f"/proc/{process.pid}/maps").read_text(encoding="utf-8")
        assert str(library) in maps
        assert "libcmap.so.4 (deleted)" not in maps

        process.send_signal(signal.SIGTERM)
        _, stderr = process.communicate(timeout=WAIT_TIMEOUT_S)
        assert "no longer registered" in stderr, "the daemon must stop, not restart again"


def test_process_imports_no_arbitrator_modules():
    """Loaded modules stay in memory."""
    code = "import sys, thirdvote.extras.node_daemon.service; print(*sys.modules)"
    loaded = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True
    ).stdout.split()
    unwanted = (
        "thirdvote.core.voting.state_machine",
        "thirdvote.core.voting.ffsplit",
        "thirdvote.arbitrator.ledger.writer",
        "thirdvote.arbitrator.server",
        "cryptography",
        "click",
    )
    assert [name for name in loaded if name.startswith(unwanted)] == []


def make_settings(tls):
    identity = NodeIdentity(
        ClusterName(b"c"), NodeId(1), Algorithm.FFSPLIT, TieBreaker(TieBreakerMode.LOWEST), tls=tls
    )
    return DeviceSettings(identity, "192.0.2.20")


def test_certificates_are_read_from_directory(tmp_path):
    authority = make_authority(tmp_path / "made")
    pem = authority.issue("c").read_text(encoding="ascii")
    certificate, key = re.findall(r"-----BEGIN.*?-----END [A-Z ]+-----\n", pem, re.DOTALL)
    (tmp_path / NODE_AUTHORITY).write_bytes(authority.path.read_bytes())
    (tmp_path / NODE_CERTIFICATE).write_text(certificate, encoding="ascii")
    (tmp_path / NODE_KEY).write_text(key, encoding="ascii")

    context = create_tls_context(
        NodeOptions(certificates=str(tmp_path)), make_settings(TlsSupport.SUPPORTED)
    )

    assert context.verify_mode == ssl.CERT_REQUIRED
    assert len(context.get_ca_certs()) == 1


def test_only_tls_needs_certificates(tmp_path):
    options = NodeOptions(certificates=str(tmp_path))
    assert create_tls_context(options, make_settings(TlsSupport.UNSUPPORTED)) is None
    with pytest.raises(UserError, match="has no certificates of a node"):
        create_tls_context(options, make_settings(TlsSupport.SUPPORTED))


DROP_PRIVILEGES_SCRIPT = """
import contextlib, json, os, resource, thirdvote.extras.node_daemon.service
for limit in (resource.RLIMIT_MEMLOCK, resource.RLIMIT_RTPRIO):
    resource.setrlimit(limit, (0, 0))
# This fails for an ordinary user, and in a user namespace, whose root lacks these rights anyway.
with contextlib.suppress(OSError):
    os.setgroups([]), os.setgid(65534), os.setuid(65534)
"""

REAL_TIME_SCRIPT = """
import json, os
from thirdvote.extras.node_daemon.real_time import enter_real_time
errors = enter_real_time()
locked = next(line for line in open("/proc/self/status") if line.startswith("VmLck"))
print(json.dumps([errors, os.sched_getscheduler(0), os.sched_getparam(0).sched_priority, \
int(locked.split()[1])]))
"""


def enter_real_time_in_subprocess(prelude=""):
    """Use a separate process, because real-time mode cannot be undone."""
    result = subprocess.run(
        [sys.executable, "-c", prelude + REAL_TIME_SCRIPT],
        capture_output=True,
        text=True,
        check=True,
    )
    return json.loads(result.stdout)


def test_missing_privileges_are_reported():
    errors, policy, priority, locked_kib = enter_real_time_in_subprocess(DROP_PRIVILEGES_SCRIPT)

    assert errors == [
        "the daemon cannot lock its memory: operation not permitted",
        "the daemon cannot get a real-time priority: operation not permitted",
    ]
    assert policy == os.SCHED_OTHER
    assert priority == 0
    assert locked_kib == 0


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_locks_memory_and_gets_lowest_rt_priority():
    errors, policy, priority, locked_kib = enter_real_time_in_subprocess()
    if errors:
        pytest.skip(errors[0])

    assert policy == os.SCHED_RR
    assert priority == 1
    assert locked_kib > 0
