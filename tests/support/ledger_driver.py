"""A program that writes to a real ledger as fast as it can, until a test kills it.

Its arguments are the ledger's path and the first ticket. It prints each ticket once its record is
reported as durable. Ticket N writes a record with heartbeat N for cluster N modulo `CLUSTER_COUNT`.
"""

import os
import sys
import threading
from pathlib import Path

from tests.support.samples.ledgers import make_record
from thirdvote.arbitrator.ledger.file import LedgerFile
from thirdvote.arbitrator.ledger.writer import LedgerWriter
from thirdvote.types import ClusterName

CLUSTER_COUNT = 40
MAX_PENDING_WRITES = 60


def get_ticket_cluster(ticket):
    """Return the name of the cluster whose record this ticket writes."""
    return ClusterName(b"%d" % (ticket % CLUSTER_COUNT))


def main(path, ticket):
    """Submit records forever, starting with `ticket`."""
    free_slots = threading.Semaphore(MAX_PENDING_WRITES)

    def on_persisted(tickets, error):
        assert not error, error
        os.write(1, "".join(f"{ticket}\n" for ticket in tickets).encode())
        free_slots.release(len(tickets))

    writer = LedgerWriter(LedgerFile(path), on_persisted, lambda error: None, 0.0)
    contents = writer.open()
    os.write(1, f"opened {len(contents.records)} {contents.incomplete_reason}\n".encode())
    while True:
        free_slots.acquire()
        writer.submit(ticket, get_ticket_cluster(ticket), make_record(1, heartbeat_ms=ticket))
        ticket += 1


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
