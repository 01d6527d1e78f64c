"""Commands that run while an arbitrator changes its role and reopens its control socket."""

import os
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.support.fakes.control_socket import fake_control_socket
from tests.support.samples.groups import HEALTHY_GROUP, as_standby
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.cli import options
from thirdvote.cli.enroll import wait_for_enrolment
from thirdvote.common.storage.data_lock import lock_data_directory
from thirdvote.control_client import ConnectionLost
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.core.settings import GROUP_FILE
from thirdvote.extras.group import for_commands


@contextmanager
def fake_role_change(data, new_role, *, reads_request, drops=1):
    """Drop `drops` requests without a response, then reopen the socket in the new role."""
    path = data / "control.sock"
    finished = threading.Event()

    def serve(listening):
        remaining = drops
        while remaining:
            connection, _ = listening.accept()
            with connection:
                # Closing a connection with unread data resets it. Probes send no data.
                if connection.recv(65_536, 0 if reads_request else socket.MSG_PEEK):
                    remaining -= 1
        listening.close()
        path.unlink()
        with fake_control_socket(path, status={"group": to_json(new_role)}):
            finished.wait(WAIT_TIMEOUT_S)

    with (
        lock_data_directory(data),
        socket.socket(socket.AF_UNIX) as listening,
        ThreadPoolExecutor() as pool,
    ):
        listening.settimeout(WAIT_TIMEOUT_S)
        listening.bind(str(path))
        listening.listen()
        server = pool.submit(serve, listening)
        try:
            yield
        finally:
            finished.set()
        server.result()


@pytest.mark.parametrize("reads_request", [False, True])
def test_waiting_command_survives_the_election(tmp_path, reads_request):
    results = iter([None, "enrolment"])
    with fake_role_change(tmp_path, HEALTHY_GROUP, reads_request=reads_request):
        result = wait_for_enrolment(tmp_path / "control.sock", [tmp_path], lambda: next(results))
    assert result == "enrolment"


def test_query_is_answered_after_the_leader_steps_down(tmp_path):
    with (
        fake_role_change(tmp_path, as_standby(), reads_request=True, drops=5),
        options.control_client({"data": str(tmp_path)}) as client,
    ):
        status = client.request({"command": "status"})["status"]
    assert not status["group"]["leads"]


@pytest.mark.parametrize("reads_request", [False, True])
@pytest.mark.parametrize("command", ["release", "shutdown", "forget-arbitrator"])
def test_change_is_never_sent_twice(tmp_path, command, reads_request):
    with (
        fake_role_change(tmp_path, HEALTHY_GROUP, reads_request=reads_request),
        options.control_client({"data": str(tmp_path)}) as client,
        pytest.raises(ConnectionLost, match="may or may not have been carried out"),
    ):
        client.request({"command": command})


def test_retries_end_at_the_deadline(tmp_path, monkeypatch):
    monkeypatch.setattr(options, "STARTUP_TIMEOUT_S", 0.0)
    with (
        fake_role_change(tmp_path, HEALTHY_GROUP, reads_request=True),
        options.control_client({"data": str(tmp_path)}) as client,
        pytest.raises(ConnectionLost),
    ):
        client.request({"command": "status"})


def test_socket_that_closes_after_the_probe_is_awaited(tmp_path, monkeypatch):
    """The standby must not be mistaken for a stopped arbitrator, which allows local changes."""
    (tmp_path / GROUP_FILE).write_text("{}")
    path = tmp_path / "control.sock"
    with fake_control_socket(tmp_path / "new.sock", status={"group": to_json(as_standby())}):
        # The first probe succeeds although the socket is gone; it reappears at the second.
        probes = iter([lambda: None, lambda: path.symlink_to("new.sock")])

        def fake_is_listening(_path):
            next(probes)()
            return True

        monkeypatch.setattr(options, "is_listening", fake_is_listening)
        with pytest.raises(for_commands.NotLeaderError):
            options.check_is_leader(tmp_path, path)


# Prints whether it holds the lock of each of two data directories: right after its restart, while
# serving again, and after it has stopped.
RESTART_SCRIPT = """
import os, sys
from pathlib import Path
from thirdvote.arbitrator import start
from thirdvote.core.settings import Settings
from thirdvote.common.storage.data_lock import find_lock_owner

first, second = map(Path, sys.argv[1:])
is_restart = (first / "lock").exists()

def print_locks():
    pid = os.getpid()
    print(find_lock_owner(first) == pid, find_lock_owner(second) == pid, flush=True)

def serve(settings, reload):
    if is_restart:
        print_locks()
    return not is_restart

if is_restart:
    print_locks()
start._serve = serve
start.serve(Settings(data=str(second if is_restart else first)))
print_locks()
"""


@pytest.mark.parametrize(
    ("new_data", "expected"),
    [
        ("first", ["True True", "True True", "False False"]),
        ("second", ["True False", "False True", "False False"]),
    ],
)
def test_lock_is_held_while_restarting_as_a_standby(tmp_path, new_data, expected):
    """Commands wait for the control socket only while the data directory is locked."""
    command = [sys.executable, "-c", RESTART_SCRIPT, tmp_path / "first", tmp_path / new_data]
    environment = {"PYTHONPATH": os.pathsep.join(sys.path)}
    output = subprocess.check_output(command, env=environment, text=True, timeout=WAIT_TIMEOUT_S)
    assert output.splitlines() == expected
