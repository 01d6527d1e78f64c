"""Tests for `bench.process`, against real child processes."""

import subprocess
import sys

import pytest

from bench.process import combined_bytes, process_tree, proportional_bytes, resident_bytes

pytestmark = pytest.mark.slow

MIB = 1 << 20
FILE_BYTES = 32 * MIB

MAP_FILE_SCRIPT = """
import mmap, sys
with open(sys.argv[1], "rb") as file:
    held = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    held.read()
print("ready", flush=True)
sys.stdin.read()
"""


@pytest.fixture
def mapping_pids(tmp_path):
    """Yield the IDs of two processes that have mapped and read the same file."""
    path = tmp_path / "file"
    path.write_bytes(bytes(FILE_BYTES))
    command = [sys.executable, "-c", MAP_FILE_SCRIPT, str(path)]
    processes = [
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) for _ in range(2)
    ]
    try:
        for process in processes:
            assert process.stdout.readline() == b"ready\n"
        yield [process.pid for process in processes]
    finally:
        for process in processes:
            process.communicate()


def test_shared_pages_count_once(mapping_pids):
    first, second = mapping_pids
    assert combined_bytes([first]) == pytest.approx(resident_bytes(first), rel=0.02)
    counted_twice = resident_bytes(first) + resident_bytes(second)
    # The bounds allow for 1 MiB of noise.
    assert FILE_BYTES < combined_bytes(mapping_pids) < counted_twice - FILE_BYTES + MIB
    assert proportional_bytes(first) < resident_bytes(first) - FILE_BYTES / 2 + MIB


def test_process_tree_includes_descendants():
    command = [
        sys.executable,
        "-c",
        "import subprocess, sys; "
        "subprocess.run([sys.executable, '-c', 'print(1, flush=True); input()'])",
    ]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert parent.stdout.readline() == b"1\n"
        assert len(process_tree(parent.pid)) == 2
        parent.communicate(b"\n")
