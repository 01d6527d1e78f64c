"""Check the incidents that are built from sample events or from simulated ones."""

from thirdvote.explain.history.incidents import list_all_incidents
from thirdvote.explain.history.record import build_record

NODE_NAMES = {1: "pve1", 2: "pve2"}
# When the incidents are built, in seconds since the first event.
BUILT_AT_S = 300.0


def build_incidents(events, now):
    return tuple(list_all_incidents(build_record(events, now)))


def build_incidents_after_each(events):
    """Return the incidents after each event, and assert that their lines are in order."""
    snapshots = []
    for number, event in enumerate(events, 1):
        incidents = build_incidents(events[:number], event.at)
        times = [entry.at for incident in incidents for entry in incident.timeline]
        assert times == sorted(times)
        assert all(incident.ended is not None for incident in incidents[:-1])
        snapshots.append(incidents)
    return snapshots
