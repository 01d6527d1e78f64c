"""A real arbitrator in a subprocess, and a raw client through which a test acts as a node."""

from __future__ import annotations

import os
import signal
import socket
import ssl
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.ports import free_port
from tests.support.samples.tls_material import Authority
from thirdvote.control_client import ControlClient
from thirdvote.core.protocol.codec import Frame, FrameReader, decode, encode
from thirdvote.core.protocol.messages import Init, NodeList, Preinit, StartTls
from thirdvote.types import (
    Algorithm,
    ClusterName,
    NodeId,
    NodeInfo,
    NodeListType,
    RingId,
    TieBreaker,
    TieBreakerMode,
)

# The limit for any wait in a test. It is long enough for a busy machine, and only a failing test
# reaches it.
WAIT_TIMEOUT_S = 60.0


class RunningArbitrator:
    """Access to a running arbitrator: its control socket, its port and its CA."""

    def __init__(self, data, control_path, port):
        self.data = data
        self.control_path = control_path
        self.port = port
        self._certificates: dict[str, Path] = {}

    def status(self):
        with ControlClient(self.control_path) as client:
            return client.request({"command": "status"})["status"]

    def clusters(self):
        """Return the JSON snapshot of each connected cluster, by name."""
        with ControlClient(self.control_path) as client:
            clusters = client.request({"command": "snapshot"})["snapshot"]["clusters"]
            return {cluster["name"]: cluster for cluster in clusters}

    def authority(self):
        """Load the arbitrator's own CA, so that a test can issue certificates with it."""
        certificate = x509.load_pem_x509_certificate((self.data / "pki" / "ca.crt").read_bytes())
        key = serialization.load_pem_private_key((self.data / "pki" / "ca.key").read_bytes(), None)
        assert isinstance(key, ec.EllipticCurvePrivateKey)
        directory = self.data.parent / "nodes"
        directory.mkdir(exist_ok=True)
        return Authority(directory, key, certificate)

    def client_context(self, common_name):
        """Return a node's TLS context, which trusts the arbitrator's CA.

        It has a certificate for `common_name`, unless that is None. It does not check the host
        name.
        """
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.load_verify_locations(self.data / "pki" / "ca.crt")
        if common_name is not None:
            context.load_cert_chain(self._get_cluster_certificate(common_name))
        return context

    def _get_cluster_certificate(self, common_name):
        """Return the certificate that all nodes of a cluster share, issuing it on first use."""
        if common_name not in self._certificates:
            self._certificates[common_name] = self.authority().issue(common_name)
        return self._certificates[common_name]

    @contextmanager
    def node(self, host="127.0.0.1"):
        with RawNode(host, self.port) as node:
            yield node


class ArbitratorProcess(RunningArbitrator):
    """Runs `thirdvote serve` with these options, from `start` until `stop`.

    `limits` overrides fields of `Limits`, and `prefix` is a wrapper command.
    """

    def __init__(self, directory, *options, limits=None, prefix=()):
        directory.mkdir(parents=True, exist_ok=True)
        super().__init__(directory / "data", directory / "c.sock", free_port())
        self.qnetd_path = directory / "q.sock"
        self._notify_path = directory / "n.sock"
        self.command = [*prefix, sys.executable, "-m", "thirdvote", "serve"]
        self.command += ["--data", str(self.data)]
        self.command += ["--control", str(self.control_path)]
        self.command += ["--qnetd-socket", str(self.qnetd_path)]
        if "--listen" not in options:
            self.command += ["--listen", str(self.port)]
        self.command += options

        self.environment = {
            name: value for name, value in os.environ.items() if not name.startswith("THIRDVOTE_")
        }
        for name, value in (limits or {}).items():
            self.environment[f"THIRDVOTE_LIMITS_{name.upper()}"] = str(value)
        # These services are off unless a test turns them on.
        for name in ("ENROLL_SSH", "ENROLL_HTTPS", "DASHBOARD"):
            self.environment[f"THIRDVOTE_{name}"] = "off"
        self.environment["NOTIFY_SOCKET"] = str(self._notify_path)
        # The lines that the process sent to its service manager during `start`.
        self.notified: list[str] = []
        self._process: subprocess.Popen[str] | None = None
        self._lines: list[str] = []
        self._log_changed = threading.Condition()
        self._reader: threading.Thread | None = None

    @property
    def pid(self):
        assert self._process is not None
        return self._process.pid

    @property
    def is_running(self):
        return self._process is not None and self._process.poll() is None

    def start(self):
        """Start the process and wait until it is ready. Raise AssertionError if it exits."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify_socket:
            notify_socket.bind(str(self._notify_path))
            notify_socket.settimeout(0.1)
            self._process = subprocess.Popen(
                self.command, stderr=subprocess.PIPE, text=True, env=self.environment
            )
            self._reader = threading.Thread(target=self._read_log, args=(self._process,))
            self._reader.start()
            while "READY=1" not in self.notified:
                assert self.is_running, f"it ended: {self.log()}"
                try:
                    self.notified += notify_socket.recv(4_096).decode().splitlines()
                except TimeoutError:
                    continue

    def _read_log(self, process):
        assert process.stderr is not None
        for line in process.stderr:
            with self._log_changed:
                self._lines.append(line.rstrip("\n"))
                self._log_changed.notify_all()

    def log(self):
        with self._log_changed:
            return "\n".join(self._lines)

    def wait_for_log(self, *texts):
        """Wait for a log line that contains all `texts`, and return the first such line."""
        with self._log_changed:
            line = self._log_changed.wait_for(lambda: self._find_line(texts), WAIT_TIMEOUT_S)
            assert line, f"no line with {texts} in:\n" + "\n".join(self._lines)
            return line

    def has_logged(self, *texts):
        """Return whether a single log line contains all `texts`."""
        return self._find_line(texts) is not None

    def _find_line(self, texts):
        with self._log_changed:
            return next((line for line in self._lines if all(text in line for text in texts)), None)

    def kill(self, signum):
        os.kill(self.pid, signum)

    def stop(self, signum=signal.SIGTERM):
        """Signal the process if it is still running, and return its exit status."""
        assert self._process is not None
        if self.is_running:
            self.kill(signum)
        return self.wait()

    def wait(self):
        """Wait for the process to exit, clean up, and return its exit status."""
        assert self._process is not None
        assert self._reader is not None
        try:
            status = self._process.wait(WAIT_TIMEOUT_S)
        finally:
            self._process.kill()
            self._process.wait()
            self._reader.join(WAIT_TIMEOUT_S)
            self._notify_path.unlink(missing_ok=True)
            if self._process.stderr is not None:
                self._process.stderr.close()
        return status


@contextmanager
def arbitrator_process(directory, *options, limits=None, prefix=()):
    """Run an `ArbitratorProcess` for the duration of the context."""
    process = ArbitratorProcess(directory, *options, limits=limits, prefix=prefix)
    try:
        process.start()
        yield process
    finally:
        process.stop()


def run_failing_arbitrator(directory, *options):
    """Run an arbitrator that must exit with an error by itself, and return it.

    It may report readiness first, because a service manager waits only a few seconds for that.
    """
    process = ArbitratorProcess(directory, *options)
    with suppress(AssertionError):
        process.start()
    assert process.wait()
    return process


class RawNode:
    """A blocking protocol connection. Each socket operation times out after `WAIT_TIMEOUT_S`."""

    def __init__(self, host, port, receive_buffer=None):
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.socket: socket.socket | ssl.SSLSocket = socket.socket(family, socket.SOCK_STREAM)
        if receive_buffer is not None:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
        self.socket.settimeout(WAIT_TIMEOUT_S)
        self.socket.connect((host, port))
        self._reader = FrameReader(1 << 20)
        # The sequence number of the last message sent.
        self.number = 0

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def send(self, *messages):
        self.socket.sendall(b"".join(encode(message) for message in messages))

    def next_number(self):
        self.number += 1
        return self.number

    def receive(self):
        """Return the next message, or None after a close, a reset or a TLS error."""
        while True:
            frame = self._reader.next_frame()
            if frame is not None:
                assert isinstance(frame, Frame)
                return decode(frame.type, frame.body)
            try:
                data = self.socket.recv(65_536)
            except (ConnectionResetError, ssl.SSLError):
                return None
            if not data:
                return None
            self._reader.feed(data)

    def ask(self, message):
        """Send a message, and return the next message received."""
        self.send(message)
        return self.receive()

    def wait_until_closed(self):
        while self.receive() is not None:
            pass

    def preinit(self, cluster):
        return self.ask(Preinit(self.next_number(), ClusterName(cluster)))

    def start_tls(self, context):
        self.send(StartTls(self.next_number()))
        self.secure(context)

    def secure(self, context):
        """Perform the TLS handshake without sending STARTTLS first."""
        assert not isinstance(self.socket, ssl.SSLSocket)
        self.socket = context.wrap_socket(self.socket, server_hostname="Qnetd Server")

    def init(self, node_id, algorithm=Algorithm.FFSPLIT, heartbeat_ms=8_000):
        message = Init(
            self.next_number(),
            (),
            (),
            NodeId(node_id),
            algorithm,
            heartbeat_ms,
            TieBreaker(TieBreakerMode.LOWEST),
            ring(node_id, 1),
        )
        return self.ask(message)

    def join(self, cluster, node_id, context=None):
        """Send PREINIT, start TLS if there is a context, and return the reply to INIT."""
        self.preinit(cluster)
        if context is not None:
            self.start_tls(context)
        return self.init(node_id)

    def send_node_lists(self, ring_id, configured, members, config_version=None):
        """Send the configuration and membership lists in one burst, as a stock node does.

        This does not wait for the replies.
        """
        config = NodeList(
            self.next_number(),
            NodeListType.INITIAL_CONFIG,
            nodes=make_node_infos(configured),
            config_version=config_version,
        )
        membership = replace(
            config,
            sequence_number=self.next_number(),
            list_type=NodeListType.MEMBERSHIP,
            ring_id=ring_id,
            config_version=None,
            nodes=make_node_infos(members),
        )
        self.send(config, membership)


def ring(node_id, sequence):
    """Return the ring ID with this representative node and sequence number."""
    return RingId(NodeId(node_id), sequence)


def make_node_infos(node_ids):
    """Return the entries of a node list with these IDs."""
    return tuple(NodeInfo(NodeId(node_id)) for node_id in node_ids)
