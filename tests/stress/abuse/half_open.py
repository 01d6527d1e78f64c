"""A SYN flood from spoofed addresses, in a network namespace that no packet can leave."""

import ctypes
import os
import socket
import struct
import subprocess
import time
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S

# CLONE_NEWNET from linux/sched.h.
CLONE_NEWNET = 0x4000_0000

FORGED = (198 << 24) + (18 << 16)
# Reserved for benchmarks (RFC 2544), so no real host has such an address.
FORGED_NETWORK = "198.18.0.0/15"

PACKETS_PER_BURST = 200

# The SYN flag in the TCP header.
SYN_FLAG = 0x02


@contextmanager
def own_network():
    """Move this thread, and whatever it starts, into a new network namespace.

    Replies to spoofed addresses are dropped, as in a real flood.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    original_namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    try:
        if libc.unshare(CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "this system gives no network of its own")
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            subprocess.run(["ip", "route", "add", FORGED_NETWORK, "dev", "lo"], check=True)
            yield
        finally:
            assert libc.setns(original_namespace, CLONE_NEWNET) == 0, (
                "this thread does not get back to its network"
            )
    finally:
        os.close(original_namespace)


def syn_flood(target, seconds):
    """Send SYNs until the time is up and the kernel has resorted to SYN cookies."""
    assert not has_outside_route(), "this is to be done in a network of its own"
    cookies = cookies_sent()
    sent = 0
    deadline = time.monotonic() + seconds
    hard_deadline = deadline + WAIT_TIMEOUT_S
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
        while (now := time.monotonic()) < deadline or (
            now < hard_deadline and cookies_sent() == cookies
        ):
            for number in range(sent, sent + PACKETS_PER_BURST):
                with suppress(BlockingIOError):
                    raw.sendto(
                        build_syn(FORGED + number % 0x2_0000, 1_024 + number % 60_000, target.port),
                        ("127.0.0.1", 0),
                    )
            sent += PACKETS_PER_BURST
    cookies = cookies_sent() - cookies
    assert cookies, "the kernel had room for all of them"
    return f"{sent:,} packets, {cookies:,} answered with a cookie"


def has_outside_route():
    """Return whether this namespace has a route to the outside. No packet is sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        return probe.connect_ex(("192.0.2.1", 9)) == 0


def cookies_sent():
    """Return how many SYNs the kernel has answered with a cookie, without storing state."""
    names, values = (
        line.split()
        for line in Path("/proc/self/net/netstat").read_text(encoding="ascii").splitlines()[:2]
    )
    return int(values[names.index("SyncookiesSent")])


def build_syn(source, source_port, port):
    """Build a SYN for 127.0.0.1. The kernel fills in the IP header's length and checksum."""
    addresses = struct.pack("!I4B", source, 127, 0, 0, 1)
    segment = struct.pack(
        "!HHIIBBHHH", source_port, port, source, 0, 5 << 4, SYN_FLAG, 65_535, 0, 0
    )
    total = sum(
        struct.unpack(
            "!16H", addresses + struct.pack("!HH", socket.IPPROTO_TCP, len(segment)) + segment
        )
    )
    total = (total & 0xFFFF) + (total >> 16)
    checksum = ~(total + (total >> 16)) & 0xFFFF
    ip_header = struct.pack("!BBHHHBBH", 0x45, 0, 0, 0, 0, 64, socket.IPPROTO_TCP, 0) + addresses
    return ip_header + segment[:16] + struct.pack("!H", checksum) + segment[18:]
