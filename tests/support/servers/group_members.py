"""Set up and observe instances of `ArbitratorProcess` that are members of a group."""

import shutil
import subprocess
import sys
from contextlib import suppress

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.waiting import poll_until

# On a busy machine, a delivery can time out. It is then retried after a minute.
NOTIFICATION_TIMEOUT_S = 3 * WAIT_TIMEOUT_S


def is_leader(arbitrator):
    """Return True for the leader, False for a standby, and None if there is no response."""
    # The control socket is briefly unavailable while the process changes roles.
    with suppress(Exception):
        return arbitrator.status()["group"]["leads"]
    return None


def wait_for_group(condition, timeout_s=WAIT_TIMEOUT_S):
    """Poll until `condition` returns a true value, and return that value."""
    return poll_until(condition, "the group reaches the expected state", timeout_s, interval_s=0.1)


def wait_until_leader(arbitrator):
    """Wait until the arbitrator leads its group, and return it."""
    wait_for_group(lambda: is_leader(arbitrator))
    return arbitrator


def copy_group_key(first, directory):
    """Create a data directory with the group key of `first`."""
    wait_for_group(lambda: (first.data / "group.files").exists())
    (directory / "data").mkdir(parents=True)
    shutil.copy(first.data / "group.key", directory / "data")


def run_on_member(arbitrator, *words, data=None):
    """Run a thirdvote command as if on the arbitrator's host."""
    command = [sys.executable, "-m", "thirdvote", *words, "--data", str(data or arbitrator.data)]
    environment = arbitrator.environment | {"THIRDVOTE_CONTROL": str(arbitrator.control_path)}
    return subprocess.run(
        command,
        capture_output=True,
        text=True,
        check=False,
        env=environment,
        timeout=WAIT_TIMEOUT_S,
    )
