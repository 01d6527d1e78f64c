"""Tests that killing a process at any moment loses no ledger record that it confirmed.

The process is `tests.support.ledger_driver`. It numbers its writes with increasing tickets, stores
each ticket as the heartbeat of a cluster's record, and prints the ticket once that is durable.
"""

from __future__ import annotations

import random
import subprocess
import sys
import time
from contextlib import closing

import pytest

from tests.support.ledger_driver import CLUSTER_COUNT, get_ticket_cluster
from tests.support.samples.ledgers import WEB, create_ledger_file
from thirdvote.arbitrator.ledger.file import LedgerFile
from thirdvote.types import ClusterName

pytestmark = pytest.mark.slow

KILLS = 60

# Long enough for a few hundred transactions and several WAL checkpoints.
MAX_RUN_AFTER_OPEN_S = 0.12


# For most delays in this range, the process is about to open the ledger.
RUN_AFTER_SPAWN_RANGE_S = (0.05, 0.25)


def run_and_kill(path, first_ticket, delay_s, wait_for_open):
    """Run the ledger driver, kill it, and return its first line and the confirmed tickets.

    `delay_s` counts from the first line if `wait_for_open`, and from the start otherwise.
    """
    command = [sys.executable, "-m", "tests.support.ledger_driver", str(path), str(first_ticket)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        open_line = process.stdout.readline() if wait_for_open else ""
        # The delay selects the moment of the kill.
        time.sleep(delay_s)
        process.kill()
        open_line = open_line or process.stdout.readline()
        confirmed = [int(line) for line in process.stdout if line.endswith("\n")]
    return open_line.rstrip("\n"), confirmed


def read_tickets(path):
    """Check that the ledger is complete, and return the stored ticket of each cluster."""
    with closing(LedgerFile(path)) as ledger:
        contents = ledger.open()
    assert contents.incomplete_reason == ""
    return {cluster: record.holders[0].heartbeat_ms for cluster, record in contents.records.items()}


def test_kill_loses_no_confirmed_record(tmp_path):
    path = tmp_path / "ledger.db"
    rng = random.Random(20)
    create_ledger_file(path)
    # The new ledger has one record, with the default heartbeat.
    min_tickets: dict[ClusterName, int] = {WEB: 8_000}
    first_ticket = 1
    kills_while_writing = 0

    for attempt in range(KILLS):
        # Every fourth kill is aimed at the opening of the ledger.
        wait_for_open = attempt % 4 > 0
        if wait_for_open:
            delay_s = rng.uniform(0, MAX_RUN_AFTER_OPEN_S)
        else:
            delay_s = rng.uniform(*RUN_AFTER_SPAWN_RANGE_S)
        open_line, confirmed = run_and_kill(path, first_ticket, delay_s, wait_for_open)

        # The line has the number of records, followed by a reason if the ledger is incomplete.
        assert open_line in ("", f"opened {len(min_tickets)} ")
        if confirmed:
            kills_while_writing += 1
        min_tickets |= {get_ticket_cluster(ticket): ticket for ticket in sorted(confirmed)}
        stored_tickets = read_tickets(path)
        for cluster, ticket in min_tickets.items():
            assert stored_tickets[cluster] >= ticket, f"after kill {attempt}"

        # Records that were written but not yet confirmed must also survive from now on, as if their
        # confirmation had been lost in transit.
        min_tickets = stored_tickets
        first_ticket = max([first_ticket, *stored_tickets.values()]) + 1

    assert kills_while_writing > KILLS / 2
    assert len(min_tickets) == CLUSTER_COUNT + 1
