"""Tests for listening sockets, admission control and fair scheduling."""

import asyncio
import errno
import os
import socket
from contextlib import closing

import pytest

from tests.support.fakes.systemd import FakeSystemd
from tests.support.ports import free_port
from tests.support.rights import needs_ipv6
from thirdvote.arbitrator.network.listener import (
    EVICTION_GRACE_S,
    RESERVED_FDS,
    AdmissionControl,
    LimitReached,
    Listener,
    compute_max_connections,
)
from thirdvote.arbitrator.network.scheduler import (
    CPU_BURST_S,
    CPU_REFILL_RATE,
    MAX_CONSECUTIVE_URGENT,
    STALE_AFTER_S,
    TIME_SLICE_S,
    CpuBudget,
    FairQueue,
    Scheduler,
)
from thirdvote.common.net import tcp
from thirdvote.common.net.tcp import Acceptor, listen_tcp, open_vote_port
from thirdvote.common.system import systemd
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.settings import Limits, Settings
from thirdvote.errors import TransientError, UserError

TIMEOUT_S = 20
# As an IP version, this selects both IPv4 and IPv6.
ANY_IP = 0


def listen(host="127.0.0.1", port=0, ip_version=ANY_IP, **options):
    """Call `listen_tcp`. A `host` of None means all addresses, and port 0 any free port."""
    return listen_tcp(host, port=port, ip_version=ip_version, backlog=10, **options)


def get_port(sock):
    return sock.getsockname()[1]


def can_connect(host, port):
    try:
        socket.create_connection((host, port)).close()
    except ConnectionRefusedError:
        return False
    return True


@needs_ipv6
@pytest.mark.parametrize(
    ("ip_version", "reachable"), [(ANY_IP, ["127.0.0.1", "::1"]), (4, ["127.0.0.1"]), (6, ["::1"])]
)
def test_listens_on_requested_address_families(ip_version, reachable):
    # Port 0 would be free in one family only, so another test's server could answer in the other.
    port = free_port()
    with listen(host=None, port=port, ip_version=ip_version):
        assert [host for host in ("127.0.0.1", "::1") if can_connect(host, port)] == reachable


def test_falls_back_to_ipv4_without_ipv6(monkeypatch):
    real_socket = socket.socket

    def without_ipv6(family=-1, *rest, **kwargs):
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
        return real_socket(family, *rest)

    monkeypatch.setattr("thirdvote.common.net.tcp.socket.socket", without_ipv6)
    with listen(host=None) as listening:
        assert listening.family == socket.AF_INET


@pytest.mark.parametrize("host", ["127.0.0.1", pytest.param("::1", marks=needs_ipv6)])
def test_segment_size_fits_through_tunnels(host):
    with (
        listen(host) as listening,
        socket.create_connection(listening.getsockname()[:2]) as client,
    ):
        listening.setblocking(True)
        accepted, _ = listening.accept()
        with accepted:
            for sock in (client, accepted):
                assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= 1_220


@pytest.fixture
def busy_port():
    with listen() as listening:
        yield get_port(listening)


@pytest.fixture
def stock_socket(busy_port, monkeypatch, tmp_path):
    """Make `busy_port` the default vote port, and return the path of corosync-qnetd's socket."""
    monkeypatch.setattr(tcp, "QNETD_RUNTIME_DIR", tmp_path)
    monkeypatch.setattr(tcp, "VOTE_PORT", busy_port)
    return tmp_path / "corosync-qnetd.sock"


def test_port_in_use_is_explained(busy_port):
    message = rf"127\.0\.0\.1:{busy_port} is in use by another program"
    with pytest.raises(TransientError, match=message) as caught:
        listen(port=busy_port)

    assert "ss -ltnp" in caught.value.hint


def test_port_in_use_in_container_suggests_stock_container(busy_port, stock_socket):
    stock_socket.symlink_to("/dev/null")  # As in our container image.

    with pytest.raises(TransientError, match="is in use by another program") as caught:
        listen(port=busy_port)

    assert "a container of corosync-qnetd" in caught.value.hint


def test_port_in_use_by_stock_server_is_permanent(busy_port, stock_socket):
    stock_socket.touch()

    with pytest.raises(UserError, match="probably by corosync-qnetd") as caught:
        listen(port=busy_port)

    assert "`thirdvote ca import-nss /etc/corosync/qnetd/nssdb`" in caught.value.hint
    assert not isinstance(caught.value, TransientError)


@pytest.mark.parametrize(
    ("option", "variable", "hint_suffix"),
    [("listen", "LISTEN", ", then connect each cluster again"), ("enroll-ssh", "ENROLL_SSH", "")],
)
def test_container_hint_suggests_environment_variable(
    busy_port, option, variable, hint_suffix, monkeypatch
):
    monkeypatch.setenv("container", "oci")

    with pytest.raises(TransientError) as caught:
        listen(port=busy_port, option=option)

    hint = caught.value.hint
    assert f"another port: add `THIRDVOTE_{variable}=127.0.0.1:{busy_port + 1}` to .env" in hint
    assert hint.endswith(f"create the container again with the same volume){hint_suffix}")
    assert f"--{option}" not in hint


def test_unavailable_address_is_a_transient_error():
    with pytest.raises(TransientError, match="this host does not have that address"):
        listen("192.0.2.77")
    with pytest.raises(TransientError, match="is unknown"):
        listen("no such host")


def test_missing_permission_is_explained(monkeypatch):
    class UnprivilegedSocket(socket.socket):
        def bind(self, address):
            raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr("thirdvote.common.net.tcp.socket.socket", UnprivilegedSocket)

    with pytest.raises(UserError, match="no permission to listen on port 80") as caught:
        listen(host=None, port=80)

    assert "--listen" in caught.value.hint


def pass_descriptor(monkeypatch, descriptor, pid):
    """Act as if systemd had passed `descriptor` to the process `pid`."""
    monkeypatch.setattr(systemd, "LISTEN_FDS_START", descriptor)
    monkeypatch.setenv("LISTEN_FDS", "1")
    monkeypatch.setenv("LISTEN_PID", str(pid))


def listen_after_restart(host="127.0.0.1", ip_version=ANY_IP, port=0):
    """Call `open_vote_port`, and return the inode and the port of the socket."""
    settings = Settings(listen_host=host, listen_port=port, listen_family=ip_version)
    with open_vote_port(settings) as listening:
        assert "LISTEN_FDS" not in os.environ  # A child process must not inherit it.
        assert listening.get_inheritable() is False
        assert listening.getblocking() is False
        return os.fstat(listening.fileno()).st_ino, get_port(listening)


@pytest.mark.parametrize(
    ("old_host", "old_ip_version", "new_host", "new_ip_version", "is_reused"),
    [
        (None, ANY_IP, None, ANY_IP, True),
        ("127.0.0.1", 4, "127.0.0.1", ANY_IP, True),
        pytest.param("::1", 6, "::1", 6, True, marks=needs_ipv6),
        (None, 4, None, 4, True),
        (None, ANY_IP, "127.0.0.1", ANY_IP, False),
        pytest.param(None, ANY_IP, None, 6, False, marks=needs_ipv6),
        pytest.param(None, ANY_IP, None, 4, False, marks=needs_ipv6),
        ("127.0.0.1", ANY_IP, "127.0.0.2", ANY_IP, False),
    ],
)
def test_inherited_socket_is_reused_if_settings_match(
    monkeypatch, old_host, old_ip_version, new_host, new_ip_version, is_reused
):
    old_socket = listen(old_host, ip_version=old_ip_version)
    old_port = get_port(old_socket)
    old_inode = os.fstat(old_socket.fileno()).st_ino
    pass_descriptor(monkeypatch, old_socket.detach(), pid=os.getpid())

    inode, port = listen_after_restart(new_host, new_ip_version, old_port)

    assert port == old_port
    assert (inode == old_inode) is is_reused


def test_socket_passed_to_another_process_is_ignored(monkeypatch):
    with listen() as passed:
        pass_descriptor(monkeypatch, passed.fileno(), pid=1)

        _, port = listen_after_restart()

        assert port != get_port(passed)


def test_inherited_regular_file_is_ignored(monkeypatch, tmp_path):
    with (tmp_path / "file").open("w") as file:
        pass_descriptor(monkeypatch, file.fileno(), pid=os.getpid())

        assert list(systemd.iter_passed_sockets()) == []


def test_inherited_unbound_socket_is_ignored(monkeypatch):
    pass_descriptor(monkeypatch, socket.socket().detach(), pid=os.getpid())

    _, port = listen_after_restart()

    assert port > 0


def test_socket_is_stored_with_systemd(tmp_path, monkeypatch):
    with closing(FakeSystemd(tmp_path / "m")) as manager, listen() as listening:
        monkeypatch.setenv("NOTIFY_SOCKET", manager.environment["NOTIFY_SOCKET"])

        systemd.store_socket(listening)
        assert manager.read_notifications() == ["FDSTORE=1", "FDNAME=port"]

        # At the next start, the fake wraps the program in a script that passes the socket back.
        command, _ = manager.start(["true"])
        _, _, script, *_, program = command
        assert program == "true"
        assert "LISTEN_FDS=1" in script


@pytest.mark.parametrize(
    ("fd_limit", "local_clients", "expected"),
    [
        pytest.param(1_024, 74, 1_024 - 74 - RESERVED_FDS, id="all but the reserve"),
        pytest.param(90, 74, 45, id="at least half"),
        pytest.param(20, 0, 10, id="at least half without local clients"),
    ],
)
def test_max_connections_reserves_descriptors(fd_limit, local_clients, expected):
    assert compute_max_connections(fd_limit, local_clients) == expected


async def test_accepted_socket_has_nodelay():
    accepted_sockets = asyncio.Queue()
    listening_socket = listen(ip_version=4)
    listener = Listener(
        asyncio.get_running_loop(),
        listening_socket,
        on_accept=lambda *args: accepted_sockets.put_nowait(args),
        on_exhausted=str,
    )
    listener.start()
    with socket.create_connection(("127.0.0.1", listening_socket.getsockname()[1])) as peer:
        accepted, host, port = await asyncio.wait_for(accepted_sockets.get(), TIMEOUT_S)
        with accepted:
            assert (host, port) == peer.getsockname()
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
    listener.close()


async def test_accepting_pauses_without_spare_memory(monkeypatch):
    monkeypatch.setattr(tcp, "ACCEPT_RETRY_S", 0.01)
    reasons = asyncio.Queue()
    accepted_sockets = asyncio.Queue()
    with listen(ip_version=4) as listening:
        acceptor = Acceptor(
            asyncio.get_running_loop(),
            listening,
            on_accept=lambda sock, _: accepted_sockets.put_nowait(sock),
            on_exhausted=reasons.put_nowait,
            batch_size=32,
            spare_bytes=1 << 60,  # More memory than any host has.
        )
        with socket.create_connection(listening.getsockname()):
            assert await asyncio.wait_for(reasons.get(), TIMEOUT_S) == "cannot allocate memory"
            assert accepted_sockets.empty()

            acceptor.spare_bytes = 1
            (await asyncio.wait_for(accepted_sockets.get(), TIMEOUT_S)).close()
        acceptor.stop()


class ExhaustedSocket:
    """A listening socket whose first `failures` accepts run out of file descriptors."""

    def __init__(self, real, failures):
        self.real = real
        self.failures = failures
        self.attempts = 0

    def accept(self):
        self.attempts += 1
        if self.attempts <= self.failures:
            raise OSError(errno.EMFILE, "Too many open files")
        return self.real.accept()

    def fileno(self):
        return self.real.fileno()


async def test_accepting_pauses_without_file_descriptors(monkeypatch):
    monkeypatch.setattr(tcp, "ACCEPT_RETRY_S", 0.01)
    reasons = []
    accepted_sockets = asyncio.Queue()
    with listen(ip_version=4) as real:
        exhausted = ExhaustedSocket(real, failures=3)
        acceptor = Acceptor(
            asyncio.get_running_loop(),
            exhausted,
            on_accept=lambda sock, _: accepted_sockets.put_nowait(sock),
            on_exhausted=reasons.append,
        )
        with socket.create_connection(real.getsockname()):
            (await asyncio.wait_for(accepted_sockets.get(), TIMEOUT_S)).close()

        assert reasons == ["too many open files"] * 3
        assert exhausted.attempts <= 6
        acceptor.stop()


LIMITS = Limits(connections_before_init=3, connections_per_address=4, before_init_per_address=2)
# A time at which the grace period of every connection in these tests has ended.
LATER = 100.0


def make_admission(max_connections=100, waiting="", joined=""):
    """Return an `AdmissionControl` with one connection per letter, which is its source.

    IDs start at 1, with `joined` first. Connection N arrived at second N.
    """
    control = AdmissionControl(LIMITS, max_connections)
    for connection_id, source in enumerate(joined + waiting, start=1):
        control.on_connected(connection_id, source, connection_id)
        if connection_id <= len(joined):
            control.remove_pending(connection_id, source)
    return control


def limit_reached(code, limit, evict_id):
    return LimitReached(Reason(code, figures=(limit,)), evict_id=evict_id)


@pytest.mark.parametrize(
    ("admission", "source", "expected"),
    [
        pytest.param(make_admission(), "a", None, id="empty"),
        pytest.param(
            make_admission(max_connections=2, joined="ab"),
            "c",
            limit_reached(ReasonCode.IS_FULL, limit=2, evict_id=None),
            id="full of joined nodes",
        ),
        pytest.param(
            make_admission(max_connections=2, joined="a", waiting="b"),
            "c",
            limit_reached(ReasonCode.IS_FULL, limit=2, evict_id=2),
            id="full with one pending",
        ),
        pytest.param(
            make_admission(waiting="baa"),
            "a",
            limit_reached(ReasonCode.ADDRESS_WAITS, limit=2, evict_id=2),
            id="too many pending from the source",
        ),
        pytest.param(
            make_admission(waiting="baa"),
            "c",
            limit_reached(ReasonCode.TOO_MANY_WAIT, limit=3, evict_id=1),
            id="too many pending in total",
        ),
        pytest.param(
            make_admission(joined="aaaa"),
            "a",
            limit_reached(ReasonCode.ADDRESS_IS_FULL, limit=4, evict_id=None),
            id="source full of joined nodes",
        ),
        pytest.param(
            make_admission(joined="aaa", waiting="ba"),
            "a",
            limit_reached(ReasonCode.ADDRESS_IS_FULL, limit=4, evict_id=5),
            id="source full with one pending",
        ),
        pytest.param(make_admission(joined="aaaa"), "b", None, id="another source is full"),
    ],
)
def test_evicts_oldest_pending_but_no_joined_node(admission, source, expected):
    assert admission.check_limits(source, LATER) == expected


def test_each_arrival_evicts_a_different_connection():
    """This holds even before the evicted connections are reported as closed."""
    admission = make_admission(max_connections=3, waiting="aab")
    for new_id, evicted_id in ((4, 1), (5, 2)):
        assert admission.check_limits("a", LATER).evict_id == evicted_id
        admission.remove_pending(evicted_id, "a")
        admission.on_connected(new_id, "a", LATER)
    for connection_id in (1, 2):
        admission.on_disconnected(connection_id, "a")

    assert admission.connection_count == 3
    assert admission.pending_count == 3


def test_pending_connection_has_a_grace_period():
    admission = make_admission(waiting="abc")

    def find_evictable(now):
        return admission.check_limits("d", now).evict_id

    # Connection 1 arrived at second 1.
    assert find_evictable(1 + EVICTION_GRACE_S - 0.1) is None
    assert find_evictable(1 + EVICTION_GRACE_S) == 1

    # Starting the handshake restarts its grace period.
    admission.on_handshake_started(1, "a", now=4.0)
    assert find_evictable(5.0) == 2

    # That works only once per connection.
    for connection_id, source in ((2, "b"), (3, "c"), (1, "a")):
        admission.on_handshake_started(connection_id, source, now=5.0)
    assert find_evictable(4.0 + EVICTION_GRACE_S - 0.1) is None
    assert find_evictable(4.0 + EVICTION_GRACE_S) == 1


def drain(queue, now):
    return [queue.pop(now) for _ in range(len(queue))]


def test_urgent_nodes_are_served_first_and_stale_last():
    queue = FairQueue()
    queue.push("stale", 1.0, urgent=False)
    queue.push("first", STALE_AFTER_S, urgent=False)
    queue.push("second", STALE_AFTER_S, urgent=False)
    queue.push("urgent", STALE_AFTER_S, urgent=True)

    order = drain(queue, now=1.5 + STALE_AFTER_S)

    assert order == ["urgent", "first", "second", "stale"]


def test_urgent_nodes_do_not_starve_others():
    queue = FairQueue()
    for number in range(100):
        queue.push(number, 1.0, urgent=True)
    queue.push("first", 1.0, urgent=False)
    queue.push("second", 1.0, urgent=False)

    order = drain(queue, now=1.0)

    assert order.index("first") == MAX_CONSECUTIVE_URGENT
    assert order.index("second") == 2 * MAX_CONSECUTIVE_URGENT + 1


def test_scheduler_yields_after_each_time_slice():
    """Three tasks fill a slice. A task that raises ends its slice, but the others still run."""
    now = 0.0
    callbacks = []
    slices = []

    def run_task(name):
        nonlocal now
        slices[-1].append(name)
        now += TIME_SLICE_S / 3 + 1e-9
        if name == "d":
            raise ValueError(name)

    scheduler = Scheduler(run_task, callbacks.append, lambda: now)
    for name in "abcdefg":
        scheduler.submit(name, urgent=False)
    while callbacks:
        slices.append([])
        try:
            callbacks.pop()()
        except ValueError:
            slices.append("error")
    assert slices == [["a", "b", "c"], ["d"], "error", ["e", "f", "g"]]


@pytest.mark.slow
@pytest.mark.parametrize("task_s", [0.000_1, 0.002, 0.015])
def test_cpu_budget_limits_flood_to_a_tenth_of_the_time(task_s):
    budget = CpuBudget()
    now = 0.0
    within_budget_s = 0.0
    while now < 100.0:
        if not budget.is_exhausted(now):
            within_budget_s += task_s
        budget.consume(task_s)
        now += task_s

    assert within_budget_s <= 100.0 * CPU_REFILL_RATE + CPU_BURST_S + task_s
    assert not budget.is_exhausted(now + 2 * CPU_BURST_S / CPU_REFILL_RATE + 0.1)


def test_hint_for_busy_port_keeps_the_address():
    """A port without an address would open a local dashboard to the network."""
    with socket.create_server(("127.0.0.1", 0)) as busy:
        _, port = busy.getsockname()
        with pytest.raises(UserError) as caught:
            listen_tcp("127.0.0.1", port, ip_version=0, backlog=1, option="dashboard")

    assert f"127.0.0.1:{port + 1}" in caught.value.hint
