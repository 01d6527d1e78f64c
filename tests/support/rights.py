"""Find out what the tests may do, by trying it. In a container, even root lacks most rights."""

import socket
import subprocess
import tempfile

import pytest


def can_run(script):
    """Return whether a shell script succeeds in an empty, temporary directory."""
    with tempfile.TemporaryDirectory() as directory:
        result = subprocess.run(["sh", "-ec", script], cwd=directory, capture_output=True)
    return result.returncode == 0


def has_ipv6_loopback():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


CAN_MOUNT = can_run("unshare --mount mount -t tmpfs tmpfs .")

needs_ipv6 = pytest.mark.skipif(not has_ipv6_loopback(), reason="needs the address ::1")
needs_mount = pytest.mark.skipif(not CAN_MOUNT, reason="needs root with the right to mount")
needs_loop_device = pytest.mark.skipif(
    not can_run("mkdir disk; mkfs.ext4 image 1M; unshare --mount mount -o loop image disk"),
    reason="needs mkfs.ext4, and root with the right to mount a loop device",
)
needs_own_network = pytest.mark.skipif(
    not can_run("unshare --net sh -ec 'ip link set lo up; echo 0 >/proc/sys/net/ipv4/ip_forward'"),
    reason="needs ip, and root with the right to configure a network namespace",
)
needs_other_users = pytest.mark.skipif(
    not can_run("mkdir given; chown 1:1 given; touch given/file; setpriv --reuid 1 true"),
    reason="needs root with the right to give files away, and to become another user",
)
