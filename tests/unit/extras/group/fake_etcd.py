"""An in-memory etcd that answers every `EtcdClient` of the test process."""

import threading

from thirdvote.extras.group import etcd_operations
from thirdvote.extras.group.etcd import EtcdClient, MemberState
from thirdvote.extras.group.etcd_operations import Candidate, Group, TransactionResult
from thirdvote.sim.etcd import Store

GROUP = Group("main")
# Nothing connects to this address. With the longest hold time, a slow machine ends no term.
URL = "etcd://127.0.0.1/main?hold=60s"


class FakeEtcd:
    """Replaces the clients' connections with the simulator's model. Leases never expire."""

    def __init__(self, monkeypatch):
        self.store = Store()
        # While this is set, every request raises it.
        self.error = None
        # The address from which the clients appear to connect.
        self.client_address = "127.0.0.1"
        self._lock = threading.Lock()

        def execute(client, request, deadline, attempt_s):
            if self.error is not None:
                raise self.error
            response = self._execute(request)
            if isinstance(response, TransactionResult):
                client.revision = response.revision
            return response

        state = MemberState("3.5.0", has_leader=True, is_leader=True)
        monkeypatch.setattr(EtcdClient, "_execute_with_retries", execute)
        monkeypatch.setattr(EtcdClient, "read_member_state", lambda client, timeout_s: state)
        monkeypatch.setattr(EtcdClient, "compact", lambda client, revision, timeout_s: True)
        monkeypatch.setattr(EtcdClient, "local_address", property(lambda _: self.client_address))

    def _execute(self, request):
        with self._lock:
            return self.store.execute(request)

    def run(self, operation):
        """Run an operation as another client, regardless of `error`, and return its result."""
        response = None
        while True:
            try:
                response = self._execute(operation.send(response))
            except StopIteration as stop:
                return stop.value

    def end_lease(self, lease):
        self._execute(etcd_operations.RevokeLease(lease))

    def elect(self, name):
        """Elect an arbitrator that does not really run, and return its candidate and term."""
        candidate = Candidate(GROUP, lease=11, lease_s=3, name=name, since="", id=name)
        return candidate, self.run(etcd_operations.campaign(candidate)).term

    def hand_over(self):
        """Record a clean handover, so that the next leader need not wait."""
        candidate, term = self.elect("former")
        self.run(etcd_operations.resign(candidate, term, is_clean_handover=True))
