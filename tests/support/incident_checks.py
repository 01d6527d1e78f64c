"""Check the incidents that are built from sample events or from simulated ones."""

from thirdvote.explain.history.incidents import build_incidents

NODE_NAMES = {1: "pve1", 2: "pve2"}
# When the incidents are built, in seconds since the first event.
BUILT_AT_S = 300.0


def assert_nothing_is_rewritten(events):
    """Assert that timelines only grow over time, and return the incidents after each event."""
    previous_lines = []
    snapshots = []
    for number, event in enumerate(events, 1):
        until = events[number].at if number < len(events) else event.at + 600
        snapshots.append(build_incidents(events[:number], event.at))
        for now in (event.at, (event.at + until) / 2, until):
            result = build_incidents(events[:number], now)
            lines = [entry for incident in result for entry in incident.timeline]
            assert lines[: len(previous_lines)] == previous_lines
            assert [line.at for line in lines] == sorted(line.at for line in lines)
            previous_lines = lines
    return snapshots
