"""Tests for the tools under their stock names.

These are `corosync-qnetd-tool`, `corosync-qdevice-tool` and `corosync-qnetd-certutil`.
`tests/e2e/test_certutil.py` compares the last with the stock tool.
"""

import shutil
import socket
import subprocess
import threading
from contextlib import contextmanager

import pytest

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.extras.stock_names.stock_tool import (
    EXIT_CONNECTION,
    SOCKETS,
    USAGE,
    run_certutil,
    run_query_tool,
)

QNETD_TOOL = "corosync-qnetd-tool"
QDEVICE_TOOL = "corosync-qdevice-tool"
STOCK_TOOLS = {name: shutil.which(name, path="/usr/sbin:/usr/bin") for name in USAGE}


@contextmanager
def fake_daemon(path, response):
    """Send `response` for each request line, and yield the list of received lines."""
    requests = []

    def serve():
        while True:
            connection, _ = listener.accept()
            with connection, connection.makefile("rb") as reader:
                line = reader.readline()
                if line == b"":
                    return
                requests.append(line)
                connection.sendall(response)

    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield requests
        finally:
            # A connection without a request ends the server's thread.
            with socket.socket(socket.AF_UNIX) as stopper:
                stopper.connect(str(path))
            thread.join()


@pytest.mark.parametrize("response", [b"", b"OK"])
def test_early_disconnect_by_daemon_is_an_error(response, tmp_path, capfd):
    """T5: the stock tool exits with status 0 and prints nothing."""
    with fake_daemon(tmp_path / "s", response):
        assert run_query_tool(QNETD_TOOL, ["-p", str(tmp_path / "s"), "-s"]) == EXIT_CONNECTION == 3

    stdout, stderr = capfd.readouterr()
    assert stdout == ""
    assert stderr == f"{QNETD_TOOL}: The server closed the connection before it answered\n"


def test_tool_falls_back_to_socket_in_data_directory(tmp_path, monkeypatch, capfd):
    monkeypatch.setitem(SOCKETS, QNETD_TOOL, str(tmp_path / "none"))
    monkeypatch.setenv("THIRDVOTE_DATA", str(tmp_path))
    assert run_query_tool(QNETD_TOOL, ["-s"]) == EXIT_CONNECTION
    assert "is QNetd running?): No such file or directory" in capfd.readouterr().err

    with fake_daemon(tmp_path / "qnetd.sock", b"OK\nit runs\n"):
        assert run_query_tool(QNETD_TOOL, ["-s"]) == 0
    assert capfd.readouterr().out == "it runs\n"


@pytest.mark.parametrize(
    ("path", "reason"),
    [
        ("", "File name too long"),
        ("x" * 108, "File name too long"),
        ("/nowhere/s", "No such file or directory"),
    ],
)
def test_unreachable_daemon_is_reported(path, reason, capfd):
    assert run_query_tool(QNETD_TOOL, ["-s", "-p", path]) == EXIT_CONNECTION
    message = "corosync-qnetd-tool: Can't connect to qnetd socket (is QNetd running?)"
    assert capfd.readouterr().err == f"{message}: {reason}\n"


LINES = [
    ["-s"], ["-sv"], ["-H"], ["-Hv"], ["-v"], ["-h"], ["-sh"], [], ["-x"], ["-s", "-x"],
    ["-x", "-s"], ["word", "-s"], ["-s", "--", "-x"], ["--help"],
]  # fmt: skip
CLUSTER_LINES = [
    ["-l"], ["-l", "-v"], ["-s", "-l"], ["-l", "-s"], ["-l", "-c", "x"], ["-sc", 'a"b\\c'],
    ["-lc", ""], ["-l", "-c", "é x"], ["-s", "-c"], ["-l", "-c", "a", "-c", "b"], ["-c", "x"],
    ["-lvcname"],
]  # fmt: skip
RESPONSES = [
    b"OK\n", b"Error\nbad thing\n", b"Error\n", b"ok\nx\n", b"ERROR\nx\n", b"OK\nno end of line",
    b"Strange\nx\n", b"OKAY\nx\n", b"\nx", b"OK\r\nx\n", b" OK\nx", b"OK \nx\n",
    b"A" * 5_000 + b"\n",
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("program", STOCK_TOOLS)
def test_tool_behaves_like_stock_tool(program, tmp_path, capfdbinary):
    stock = STOCK_TOOLS[program]
    if stock is None:
        pytest.skip(f"{program} is not installed")
    lines = [*LINES, *(CLUSTER_LINES if program == QNETD_TOOL else ())]
    cases = [(line, b"OK\nsome text\n") for line in lines]
    cases += [(["-s"], response) for response in RESPONSES]

    for line, response in cases:
        arguments = ["-p", str(tmp_path / "s"), *line]
        with fake_daemon(tmp_path / "s", response) as requests:
            stock_result = subprocess.run(
                [stock, *arguments], capture_output=True, check=False, timeout=WAIT_TIMEOUT_S
            )
            stock_requests = list(requests)
            requests.clear()
            status = run_query_tool(program, arguments)
            assert requests == stock_requests, line

        stdout, stderr = capfdbinary.readouterr()
        stock_stderr = stock_result.stderr.replace(f"{stock}: ".encode(), f"{program}: ".encode())
        case = f"{line} with response {response!r}"
        assert status == stock_result.returncode, case
        assert stdout == stock_result.stdout, case
        assert stderr == stock_stderr, case


def test_certutil_in_container_creates_no_second_ca(tmp_path, monkeypatch, capfd):
    """Guides for other container images start with `certutil -i`.

    Nodes with certificates from a second CA would be rejected.
    """
    monkeypatch.setenv("container", "oci")
    assert run_certutil(["-i"], tmp_path / "corosync" / "qnetd" / "nssdb") == 1
    assert "`thirdvote enroll open`" in capfd.readouterr().err
    assert not (tmp_path / "corosync").exists()


@pytest.fixture
def database(tmp_path):
    """Return the path of a certificate database that does not exist yet."""
    (tmp_path / "corosync" / "qnetd").mkdir(parents=True)
    return tmp_path / "corosync" / "qnetd" / "nssdb"


@pytest.mark.parametrize("arguments", [[], ["-i", "-h"]], ids=["no operation", "help"])
def test_certutil_prints_usage_and_changes_nothing(database, arguments, capfd):
    assert run_certutil(arguments, database) == 0
    assert "[-i|-s] [-c certificate] [-G] [-n cluster_name]" in capfd.readouterr().out
    assert not database.exists()


@pytest.mark.parametrize(
    ("arguments", "status", "message"),
    [
        (["-x"], 1, "Invalid option: -x\n"),
        (["-s", "-c"], 1, "Option -c requires an argument.\n"),
        (["-s", "-n", "web", "-c", "missing"], 2, "Can't open certificate file missing\n"),
        (["-s", "-c", "request"], 2, "You have to specify cluster name\n"),
        (["-s", "-n", "web", "-c", "request"], 1, "Certificate database doesn't exists."),
    ],
    ids=["unknown option", "no value", "no request", "no cluster", "no database"],
)
def test_certutil_reports_what_is_missing(
    database, tmp_path, monkeypatch, capfd, arguments, status, message
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "request").touch()

    assert run_certutil(arguments, database) == status
    assert capfd.readouterr().err.startswith(message)


def test_cluster_name_is_escaped_in_the_request(tmp_path):
    with fake_daemon(tmp_path / "s", b"OK\n") as requests:
        assert run_query_tool(QNETD_TOOL, ["-p", str(tmp_path / "s"), "-lv", "-c", 'a"b\\c']) == 0
    assert requests == [b'list verbose cluster "a\\"b\\\\c" \n']


def test_unknown_option_sends_no_request(tmp_path, capfd):
    with fake_daemon(tmp_path / "s", b"OK\n") as requests:
        assert run_query_tool(QDEVICE_TOOL, ["-p", str(tmp_path / "s"), "-H", "-x"]) == 1
    assert requests == []
    assert capfd.readouterr() == (USAGE[QDEVICE_TOOL], f"{QDEVICE_TOOL}: invalid option -- 'x'\n")


@pytest.mark.parametrize(
    ("response", "status", "message"),
    [
        (b"Error\nNo such cluster\n", 4, "Error: No such cluster\n"),
        (b"Maybe\n", 3, f"{QNETD_TOOL}: Unknown status line returned by IPC server\n"),
        (b"A" * 5_000, 2, f"{QNETD_TOOL}: Internal error during IPC status line read\n"),
    ],
    ids=["error", "unknown status", "overlong status"],
)
def test_exit_status_depends_on_the_reply(tmp_path, capfd, response, status, message):
    with fake_daemon(tmp_path / "s", response):
        assert run_query_tool(QNETD_TOOL, ["-p", str(tmp_path / "s"), "-s"]) == status
    assert capfd.readouterr() == ("", message)
