"""Real cluster records and a real rejection tracker, on a fake server."""

from types import SimpleNamespace

from thirdvote.arbitrator.clusters.cluster_records import ClusterRecords
from thirdvote.arbitrator.clusters.rejected_peers import RejectionTracker
from thirdvote.core.settings import Settings


def make_records():
    """Return records that have no timeouts, and whose events are discarded."""
    voting = SimpleNamespace(get_reported_timeouts=dict)
    return ClusterRecords(SimpleNamespace(voting=voting, emit=lambda _: None), Settings())


class TrackerWithRecords(RejectionTracker):
    """A tracker that passes each event to its records first, as `Server.emit` does."""

    def __init__(self):
        self.records = make_records()
        super().__init__(self.records.known, self.records.is_removed)

    def on_event(self, event, now, is_certified):
        self.records.on_event(event, now)
        super().on_event(event, now, is_certified)
