"""Tests for the lab itself: its network faults, power cuts and process cleanup."""

import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.lab.machine import Machine
from tests.e2e.lab.namespaces import LabCommandError
from tests.e2e.lab.network import Switch
from tests.e2e.lab.quick_nss import LIBRARY, stock_nss
from tests.support.waiting import has_exited, poll_until

pytestmark = pytest.mark.slow

# Starts a lab, prints the PIDs of its three processes, and waits.
OWNER_SCRIPT = """
import sys
from pathlib import Path
from tests.e2e.lab.machine import Machine
from tests.e2e.lab.network import Switch

switch = Switch()
machine = Machine(switch, "m1", 1, Path(sys.argv[1]))
machine.power_on()
program = machine.start("sleeper", "sh", "-c", "sleep 1000 & wait")
print(program.pid, machine.pid, switch.pid, flush=True)
sys.stdin.read()
"""

PROBE_SCRIPT = """
import socket, sys
probe = socket.socket()
probe.settimeout(1.0)
try:
    probe.connect((sys.argv[1], 9))
except ConnectionRefusedError:
    print("reachable")
except OSError:
    print("unreachable")
"""

EXIT_TIMEOUT_S = 60


@pytest.fixture
def switch_and_machines(real_nodes, tmp_path):
    with ExitStack() as stack:
        switch = Switch()
        stack.callback(switch.end)
        machines = [
            Machine(switch, f"m{number}", number, tmp_path / f"m{number}") for number in (1, 2, 3)
        ]
        for machine in machines:
            stack.callback(machine.end)
            machine.power_on()
        yield switch, machines


def can_reach(machine, other):
    """Probe a closed port. A refused connection means that the other machine is reachable."""
    output = machine.run(sys.executable, "-I", "-S", "-c", PROBE_SCRIPT, other.address)
    return output.strip() == "reachable"


def test_partition_and_pulled_cable_drop_packets(switch_and_machines):
    switch, (first, second, third) = switch_and_machines
    assert can_reach(first, second)

    # A machine that is in no partition stays reachable from all of them.
    switch.partition(["m1"], ["m2"])
    assert not can_reach(first, second)
    assert not can_reach(second, first)
    assert can_reach(first, third)
    assert can_reach(second, third)

    switch.partition(["m1", "m2"], ["m3"])
    assert can_reach(first, second)
    assert not can_reach(first, third)

    switch.heal()
    switch.pull("m3")
    assert can_reach(first, second)
    assert not can_reach(first, third)

    switch.heal()
    assert can_reach(first, third)


def test_power_cycle_keeps_disk_and_ends_programs(switch_and_machines):
    _, (first, second, _) = switch_and_machines
    program = first.start("sleeper", "sleep", "1000")
    first.run("sh", "-c", "echo kept > /var/lib/corosync/file; echo lost > /run/file")
    first.power_off()
    assert not program.running
    assert not can_reach(second, first)

    first.power_on()
    assert first.run("cat", "/var/lib/corosync/file") == "kept\n"
    with pytest.raises(LabCommandError):
        first.run("cat", "/run/file")
    assert can_reach(second, first)


def test_stock_nss_restores_the_hosts_library(switch_and_machines):
    _, (first, _, _) = switch_and_machines
    command = ("sh", "-c", f"cksum {LIBRARY} || true")
    stock_checksum = subprocess.check_output(command, text=True)
    quick_checksum = first.run(*command)
    assert (quick_checksum != stock_checksum) == Path(LIBRARY).exists()

    with stock_nss(first):
        assert first.run(*command) == stock_checksum
    assert first.run(*command) == quick_checksum


def test_signals_reach_the_program(switch_and_machines):
    _, (first, _, _) = switch_and_machines
    program = first.start("sleeper", "sleep", "1000")
    # A stop must also work immediately after the previous one.
    for _ in range(200):
        program.signal(signal.SIGSTOP)
        program.signal(signal.SIGCONT)
    assert program.running

    program.kill()
    assert program.wait() == -signal.SIGKILL

    exiting = first.start("status", "sh", "-c", "exit 7")
    assert exiting.wait() == 7


def test_exiting_program_can_be_signalled(switch_and_machines):
    """nsenter outlives the program for a moment."""
    _, (first, _, _) = switch_and_machines
    for _ in range(20):
        program = first.start("sleeper", "sleep", "1000")
        while program.running:
            program.signal(signal.SIGKILL)
        assert program.wait() == -signal.SIGKILL


def test_power_off_ends_suspended_program(switch_and_machines):
    _, (first, _, _) = switch_and_machines
    program = first.start("sleeper", "sleep", "1000")
    program.signal(signal.SIGSTOP)
    first.power_off()
    assert not program.running


@pytest.mark.parametrize("signal_number", [signal.SIGTERM, signal.SIGKILL, signal.SIGINT])
def test_lab_processes_exit_with_their_owner(real_nodes, tmp_path, signal_number):
    root = Path(__file__).parents[2]
    owner = subprocess.Popen(
        [sys.executable, "-c", OWNER_SCRIPT, str(tmp_path)],
        cwd=root,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    )
    with owner:
        assert owner.stdout is not None
        pids = [int(pid) for pid in owner.stdout.readline().split()]
        assert len(pids) == 3
        assert not any(map(has_exited, pids))

        owner.send_signal(signal_number)

        poll_until(lambda: all(map(has_exited, pids)), "all processes exit", EXIT_TIMEOUT_S)
