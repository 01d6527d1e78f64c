"""Property test for arbitrators that leave their group to vote alone.

They also return, stop and are replaced, while etcd responds late or not at all. Two arbitrators
must never vote at once, and a group must not stay leaderless after the arbitrator that closed it
has returned.
"""

import shutil
import tempfile
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

from hypothesis import example, given
from hypothesis import strategies as st

from thirdvote.errors import UserError
from thirdvote.extras.group import etcd_operations, leaving, membership
from thirdvote.extras.group.etcd import EtcdError
from thirdvote.extras.group.etcd_operations import Candidate, ElectionResult, Group, Transaction
from thirdvote.extras.group.membership import GroupMembership, load_or_create_id
from thirdvote.sim.etcd import Store

URLS = ("etcd://a,b/main", "etcd://b,a/main", "etcd://a,b/main?hold=5s")
GROUP = Group("main")
HOSTS = range(3)


class SimulatedGroup:
    """A group of arbitrators, which also acts as their fake etcd client and clock.

    Starting an arbitrator replaces the one on that host. A request may be executed after its sender
    has given up on it.
    """

    group = GROUP

    def __init__(self, directory):
        self.store = Store()
        self.directory = directory
        # The hosts that have left the group and vote on their own.
        self.alone = set()
        # The candidate and the closed term of each participating arbitrator.
        self.members = {}
        # The number of writes until one gets no response; 0 means that all get one.
        self.writes_until_loss = 0
        self.late_requests = []
        # The host that votes alone without confirmation from etcd. The operator ensures that no
        # other arbitrator runs until this host returns to the group.
        self.unguarded = None
        self.now = 0.0
        for host in HOSTS:
            self.join(host)

    def data(self, host):
        return self.directory / str(host)

    def run(self, operation, limit_s=None):
        response = None
        while True:
            try:
                request = next(operation) if response is None else operation.send(response)
            except StopIteration as stop:
                return stop.value
            if isinstance(request, Transaction) and request.conditions and self.writes_until_loss:
                self.writes_until_loss -= 1
                if not self.writes_until_loss:
                    self.late_requests.append(request)
                    raise EtcdError("no answer")
            response = self.store.execute(request)

    def close(self):
        pass

    def sleep(self, seconds):
        self.now += seconds

    def join(self, host):
        self.data(host).mkdir()
        membership.write(self.data(host), GroupMembership(URLS[0]))

    def stop(self, host):
        self.alone.discard(host)
        if (member := self.members.pop(host, None)) is not None:
            candidate, _ = member
            self.store.end_lease(candidate.lease)

    def start_in_group(self, host, url):
        if self.unguarded not in (None, host):
            return
        self.unguarded = None
        self.stop(host)
        candidate = Candidate(
            GROUP,
            lease=self.store.revision * 10 + host,
            lease_s=3,
            name=str(host),
            since="",
            id=load_or_create_id(self.data(host)),
        )
        try:
            closed = leaving.rejoin_group(self.data(host), self, url)
        except EtcdError:
            return  # a real arbitrator would retry; here it is stopped
        self.members[host] = candidate, closed
        self.elect()

    def vote_alone(self, host):
        if self.unguarded not in (None, host):
            return
        self.stop(host)
        with (
            patch.object(leaving, "EtcdClient", lambda url: self),
            patch.object(leaving, "time", self.clock()),
        ):
            try:
                message = leaving.leave_group(self.data(host))
            except UserError:
                return
        if "Make sure that no other" in message:
            for other in HOSTS:
                self.stop(other)
            self.unguarded = host
        self.alone.add(host)

    def replace(self, host):
        """Replace the host's disk, and declare the old member gone if it had closed the group."""
        self.stop(host)
        if self.unguarded == host:
            self.unguarded = None
        member_id = load_or_create_id(self.data(host))
        shutil.rmtree(self.data(host))
        self.join(host)
        self.reopen_if_closed_by(member_id)

    def declare_gone(self, host):
        """Declare the host permanently gone, although it may still be started later."""
        self.stop(host)
        self.reopen_if_closed_by(load_or_create_id(self.data(host)))

    def closer(self):
        """Return the last leader if it has closed the group, or else None."""
        leader = self.leader()
        return leader if leader is not None and leader.has_left else None

    def reopen_if_closed_by(self, member_id):
        closer = self.closer()
        if closer is not None and closer.id == member_id:
            with suppress(EtcdError):  # the response was lost
                self.run(etcd_operations.open_group(GROUP, closer.term))

    def execute_late_requests(self):
        while self.late_requests:
            self.store.execute(self.late_requests.pop(0))

    def clock(self):
        return SimpleNamespace(time=lambda: 0.0, monotonic=lambda: self.now, sleep=self.sleep)

    def elect(self):
        for candidate, closed in self.members.values():
            try:
                self.run(etcd_operations.campaign(candidate, *closed))
            except EtcdError:
                continue

    def leader(self):
        key = self.store.keys.get(GROUP.key("leader"))
        return None if key is None else etcd_operations.parse_leader(key, None)

    def voting_hosts(self):
        leaders = {
            host
            for host, (candidate, _) in self.members.items()
            if isinstance(self.run(etcd_operations.campaign(candidate)), ElectionResult)
        }
        return leaders | self.alone


HOST = st.sampled_from(HOSTS)
# A step is the name of a method of `SimulatedGroup`, followed by its arguments. The exception is
# "lose_response", which selects the write of the next step that gets no response.
STEPS = st.one_of(
    st.tuples(st.just("start_in_group"), HOST, st.sampled_from(URLS)),
    st.tuples(st.just("vote_alone"), HOST),
    st.tuples(st.just("stop"), HOST),
    st.tuples(st.just("replace"), HOST),
    st.tuples(st.just("declare_gone"), HOST),
    st.tuples(st.just("execute_late_requests")),
    st.tuples(st.just("lose_response"), st.integers(1, 4)),
)


ANOTHER_SPELLING = [("vote_alone", 0), ("start_in_group", 0, URLS[1])]
OPENED_LATE = [
    ("vote_alone", 0),
    ("lose_response", 1),
    ("start_in_group", 0, URLS[0]),
    ("vote_alone", 0),
    ("execute_late_requests",),
    ("start_in_group", 1, URLS[0]),
]
STARTED_AGAIN = [
    ("vote_alone", 0),
    ("declare_gone", 0),
    ("start_in_group", 1, URLS[0]),
    ("vote_alone", 0),
]
STARTED_FIRST = [
    ("vote_alone", 0),
    ("declare_gone", 0),
    ("vote_alone", 0),
    ("start_in_group", 1, URLS[0]),
]
CLOSED_LATE = [
    ("lose_response", 2),
    ("vote_alone", 0),
    ("execute_late_requests",),
    ("start_in_group", 0, URLS[0]),
]


@example(ANOTHER_SPELLING)
@example(OPENED_LATE)
@example(CLOSED_LATE)
@example(STARTED_AGAIN)
@example(STARTED_FIRST)
@example([("vote_alone", 1), ("lose_response", 1), ("replace", 1)])
@given(st.lists(STEPS, max_size=12))
def test_group_never_votes_twice_or_locks_itself_out(actions):
    with tempfile.TemporaryDirectory() as directory:
        simulation = SimulatedGroup(Path(directory))
        for name, *args in actions:
            if name == "lose_response":
                (simulation.writes_until_loss,) = args
                continue
            getattr(simulation, name)(*args)
            simulation.writes_until_loss = 0
            simulation.elect()

            assert len(simulation.voting_hosts()) <= 1
            closer = simulation.closer()
            if closer is not None and not simulation.alone:
                member_ids = {candidate.id for candidate, _ in simulation.members.values()}
                assert closer.id not in member_ids, "the closer is back, but the group is closed"
