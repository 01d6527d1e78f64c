"""Tests for `bench.packet_loss`."""

import pytest

from bench import packet_loss

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("overlapping", "status"),
    [
        (("thirdvote", "two links"), 1),
        (("thirdvote", "default `timeout`"), 0),
        (("corosync-qnetd", "two links"), 0),
    ],
)
def test_only_a_forbidden_overlap_fails_the_run(overlapping, status, monkeypatch):
    def run_trial(server, setup, *_):
        return packet_loss.Outcome(
            has_split=True,
            overlap_s=1.0 if (server, setup) == overlapping else 0.0,
            longest_without_quorum_s=0.0,
            ends_with_quorum=True,
        )

    monkeypatch.setattr(packet_loss, "get_nodes_skip_reason", lambda: None)
    monkeypatch.setattr(packet_loss, "run_trial", run_trial)
    monkeypatch.setattr("sys.argv", ["packet_loss"])

    assert packet_loss.main() == status
