"""A fake control client whose arbitrator serves the last running node of a cluster."""

from contextlib import contextmanager

from thirdvote.certificates import arbitrator_client


def fake_survivor(monkeypatch, serial_number=""):
    """Make the arbitrator report that node 1 of two is alone, with this certificate."""
    survivor = {
        "node": 1,
        "has_vote": True,
        "config_list": [{"node": 1}, {"node": 2}],
        "membership_list": [{"node": 1}],
    }

    class FakeClient:
        def request(self, request):
            return {
                "snapshot": {"clusters": [{"algorithm": "ffsplit", "nodes": [survivor]}]},
                "certificates": [{"node": 1, "serial_number": serial_number}],
                "ended": 1,
            }

    @contextmanager
    def connect(*arguments):
        yield FakeClient()

    monkeypatch.setattr(arbitrator_client, "ControlClient", connect)
