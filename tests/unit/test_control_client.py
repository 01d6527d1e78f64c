"""Tests for `ControlClient`, against fake servers on Unix sockets."""

from __future__ import annotations

import json
import socket
import threading
from contextlib import contextmanager, suppress

import pytest

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote import control_client
from thirdvote.control_client import ControlClient
from thirdvote.errors import UserError


@contextmanager
def fake_server(path, *chunks):
    """Read one request, send `chunks` and close. Yield the list of received requests."""
    requests = []
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(path))
        listening.listen(1)

        def serve():
            client, _ = listening.accept()
            with client:
                requests.append(client.recv(65_536))
                for chunk in chunks:
                    client.sendall(chunk)

        thread = threading.Thread(target=serve)
        thread.start()
        yield requests
        thread.join(WAIT_TIMEOUT_S)
        assert not thread.is_alive()


def request_status(path):
    with ControlClient(path) as client:
        return client.request({"command": "status"})


def test_response_may_arrive_in_chunks(tmp_path):
    path = tmp_path / "s"
    with (
        fake_server(path, b'{"ok": tr', b'ue, "x": 1}', b"\n") as requests,
        ControlClient(path) as client,
    ):
        response = client.request({"command": "status"})

    assert response == {"ok": True, "x": 1}
    assert json.loads(requests[0]) == {"command": "status"}


def test_subscription_yields_events_until_closed(tmp_path):
    path = tmp_path / "s"
    lines = b'{"ok": true}\n{"event": {"event": "a"}}\n{"event": {"event": "b"}}\n'
    with fake_server(path, lines) as requests, ControlClient(path) as client:
        events = client.subscribe({"level": "debug"})
        assert [next(events)["event"], next(events)["event"]] == ["a", "b"]
        with pytest.raises(UserError, match="has closed the control socket"):
            next(events)

    assert json.loads(requests[0]) == {"command": "subscribe", "level": "debug"}


@pytest.mark.parametrize(
    ("response", "message", "hint"),
    [
        (b'{"ok": false, "error": "no", "hint": "do"}\n', "no", "do"),
        (b'{"ok": false, "error": "no"}\n', "no", None),
        (
            b"",
            "the arbitrator has closed the control socket",
            "it was stopped or restarted. Its log says why",
        ),
    ],
    ids=["with hint", "without hint", "closed"],
)
def test_error_response_raises_user_error(tmp_path, response, message, hint):
    path = tmp_path / "s"
    with fake_server(path, response), ControlClient(path) as client:
        with pytest.raises(UserError, match=message) as caught:
            client.request({"command": "x"})
        assert caught.value.hint == hint


def test_late_response_is_not_used_for_next_request(tmp_path):
    with (
        socket.socket(socket.AF_UNIX) as listening,
        ControlClient(tmp_path / "s", timeout_s=0.05) as client,
    ):
        listening.bind(str(tmp_path / "s"))
        listening.listen(2)
        with pytest.raises(UserError, match="does not answer"):
            client.request({"command": "first"})

        first_connection, _ = listening.accept()
        with first_connection, suppress(OSError):  # The client has disconnected.
            first_connection.sendall(b'{"ok": true}\n')
        with pytest.raises(UserError, match="does not answer"):
            client.request({"command": "second"})


def test_missing_socket_suggests_serve(tmp_path):
    with pytest.raises(UserError, match="no arbitrator is running here") as caught:
        request_status(tmp_path / "none")
    assert "thirdvote serve" in caught.value.hint


@pytest.mark.parametrize(
    ("has_systemd", "command"),
    [(True, "`systemctl start thirdvote`"), (False, "`runuser -u thirdvote -- ")],
)
def test_installed_service_suggests_its_start_command(tmp_path, monkeypatch, has_systemd, command):
    monkeypatch.setattr(
        control_client, "SYSTEMD_RUNTIME_DIR", str(tmp_path) if has_systemd else "/no-such-folder"
    )
    path = tmp_path / "none"
    monkeypatch.setattr(control_client, "SERVICE_SOCKET_PATH", str(path))
    monkeypatch.setattr(control_client, "UNIT_FILE_PATHS", (str(tmp_path),))

    with pytest.raises(UserError, match="no arbitrator is running here") as caught:
        request_status(path)
    assert command in caught.value.hint


@pytest.mark.parametrize(("nodes", "suggests_serve"), [(2, False), (1, True)])
def test_serve_is_not_suggested_on_a_cluster_node(tmp_path, monkeypatch, nodes, suggests_serve):
    """Packages install a corosync.conf with one node, even on the arbitrator's host."""
    file = tmp_path / "corosync.conf"
    file.write_text("ring0_addr: 10.0.0.1\n" * nodes)
    monkeypatch.setattr(control_client, "COROSYNC_CONF_PATHS", (str(tmp_path / "none"), str(file)))

    with pytest.raises(UserError) as caught:
        request_status(tmp_path / "none")

    assert ("thirdvote serve" in caught.value.hint) is suggests_serve


def test_stale_socket_means_not_running(tmp_path):
    path = tmp_path / "s"
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(path))

    with pytest.raises(UserError, match="no arbitrator is running here"):
        request_status(path)


def test_unresponsive_server_times_out(tmp_path):
    path = tmp_path / "s"
    with socket.socket(socket.AF_UNIX) as listening, ControlClient(path, timeout_s=0.05) as client:
        listening.bind(str(path))
        listening.listen(1)
        with pytest.raises(UserError, match="does not answer"):
            client.request({"command": "status"})


def test_rejection_before_request_is_reported(tmp_path):
    path = tmp_path / "s"
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(path))
        listening.listen(1)
        with ControlClient(path) as client:
            client._socket = client._connect()
            connection, _ = listening.accept()
            with connection:
                connection.sendall(
                    b'{"ok": false, "error": "too many clients", "hint": "close one"}\n'
                )

            with pytest.raises(UserError, match="too many clients"):
                client.request({"command": "status"})
