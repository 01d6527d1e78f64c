"""A fake control client whose arbitrator serves the last running node of a cluster."""

from contextlib import contextmanager

from tests.support.samples.certificate_requests import CLUSTER_NEEDING_VOTE
from thirdvote.certificates import arbitrator_client


def fake_survivor(monkeypatch, serial_number=""):
    """Make the arbitrator report that node 1 of two is alone, with this certificate."""

    class FakeClient:
        def request(self, request):
            return {
                "snapshot": {"clusters": [CLUSTER_NEEDING_VOTE]},
                "certificates": [{"node": 1, "serial_number": serial_number}],
                "ended": 1,
            }

    @contextmanager
    def connect(*arguments):
        yield FakeClient()

    monkeypatch.setattr(arbitrator_client, "ControlClient", connect)
