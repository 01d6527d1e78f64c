"""Work out which node failures a cluster survives, by counting votes as Corosync does.

* The expected votes are those of all nodes plus the quorum device, or quorum.expected_votes if that
  is higher.
* Quorum is more than half of the expected votes. With two_node, a partition of up to two nodes
  needs only one vote.
* A partition is quorate if its nodes' votes, plus the device's if it has them, reach quorum.

Corosync lowers neither figure when nodes fail, except with last_man_standing or allow_downscale,
which cannot be combined with a device. Sources: votequorum(5), and `calculate_quorum` in Corosync's
votequorum.c.

Every statement about how many nodes may fail is based on `VoteCount`. It considers one surviving
partition; the planner adds the arbitrator's choice between several.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

# Device algorithms, as they are named in corosync.conf.
FFSPLIT = "ffsplit"
LMS = "lms"


@dataclass(frozen=True, slots=True)
class VoteCount:
    """How the votes of a cluster are distributed.

    In the methods, `arbitrator` says whether the arbitrator is running.
    """

    # The votes of each configured node, by node ID.
    nodes: Mapping[int, int]
    # The votes of the quorum device.
    device: int = 0
    algorithm: str = ""
    two_node: bool = False
    # The expected votes, or 0 to use the sum of all votes.
    expected: int = 0
    # The nodes whose failure may take the arbitrator down too.
    loses_arbitrator: Collection[int] = ()

    @property
    def total(self) -> int:
        return self.expected or sum(self.nodes.values()) + self.device

    @property
    def expects_too_many(self) -> bool:
        """Whether `expected` is so high that fewer nodes can fail than the votes would allow."""
        if self.total <= sum(self.nodes.values()) + self.device:
            return False
        return self.tolerated_failures() < replace(self, expected=0).tolerated_failures()

    def quorum(self, members: int) -> int:
        """Return the votes that a partition with this many nodes needs."""
        return 1 if self.two_node and members <= 2 else self.total // 2 + 1

    def are_quorate(self, members: Collection[int], with_device: bool) -> bool:
        """Return whether a partition of these nodes is quorate."""
        votes = sum(self.nodes[node] for node in members)
        if with_device:
            votes += self.device
        return votes >= self.quorum(len(members))

    def can_survive(self, members: Collection[int], arbitrator: bool = True) -> bool:
        """Return whether these nodes are quorate while all others are off."""
        is_reachable = arbitrator and all(node in members for node in self.loses_arbitrator)
        # ffsplit does not grant the vote to fewer than half of the nodes.
        is_eligible = self.algorithm != FFSPLIT or 2 * len(members) >= len(self.nodes)
        return bool(members) and self.are_quorate(members, with_device=is_reachable and is_eligible)

    def tolerated_failures(
        self, arbitrator: bool = True, members: Collection[int] | None = None
    ) -> int:
        """Return how many members can fail in the worst case, or -1 if they lack quorum already.

        `members` defaults to all nodes.
        """
        if members is None:
            members = self.nodes
        by_votes = sorted(members, key=lambda node: self.nodes[node])
        if not self.can_survive(by_votes, arbitrator):
            return -1
        for tolerated in range(len(by_votes)):
            worst_cases = self._worst_case_survivors(by_votes, failures=tolerated + 1)
            if not all(self.can_survive(survivors, arbitrator) for survivors in worst_cases):
                return tolerated
        return len(by_votes)

    def _worst_case_survivors(self, members: list[int], failures: int) -> Iterator[list[int]]:
        """Yield the survivors of each worst case. `members` must be sorted by ascending votes."""
        survivor_count = len(members) - failures
        # Either the nodes with the most votes fail, or one that takes the arbitrator with it does.
        yield members[:survivor_count]
        for node in self.loses_arbitrator:
            yield [other for other in members if other != node][:survivor_count]

    def critical_nodes(
        self, arbitrator: bool = True, members: Collection[int] | None = None
    ) -> list[int]:
        """Return the members (by default, all nodes) without which the others lack quorum."""
        present = sorted(self.nodes if members is None else members)
        return [
            node
            for node in present
            if not self.can_survive([other for other in present if other != node], arbitrator)
        ]


def lms_votes(node_votes: int) -> int:
    """Return the votes that Corosync gives a device if quorum.device.votes is not set.

    If every node has one vote, that is enough to keep a single node quorate.
    """
    return node_votes - 1


def count_reported_votes(
    nodes: Collection[int],
    algorithm: str,
    reported: Iterable[Sequence[int]],
    expected: int | None = None,
) -> VoteCount:
    """Return a cluster's votes as far as the arbitrator knows them.

    `reported` holds the (node ID, votes) pairs that the cluster sent, with node 0 for the device.
    Unless they cover exactly these nodes, each node is assumed to have one vote. With ffsplit that
    is always so, because corosync-qdevice accepts nothing else.
    """
    votes = {pair[0]: pair[1] for pair in reported}
    reported_total = sum(votes.values())
    device_votes = votes.pop(0, 0)
    if algorithm == FFSPLIT or votes.keys() != set(nodes):
        votes = dict.fromkeys(sorted(nodes), 1)
        device_votes = 1 if algorithm == FFSPLIT else lms_votes(len(nodes))
    # A number that matched the reported votes is not too high, even if a node was removed since.
    if expected is None or expected <= max(reported_total, sum(votes.values()) + device_votes):
        expected = 0
    return VoteCount(votes, device_votes, algorithm, expected=expected)


def recommend_device(nodes: Mapping[int, int]) -> VoteCount | None:
    """Return the votes with a suitable quorum device, or None if a device would not help.

    With an even number of votes, a one-vote device lets half of them fail, and costs nothing while
    the arbitrator is down. With an odd number, it would raise the quorum.
    """
    # ffsplit requires one vote per node. See corosync-qdevice(8).
    algorithm = FFSPLIT if set(nodes.values()) == {1} else LMS
    with_device = VoteCount(nodes, device=1, algorithm=algorithm)
    without_device = VoteCount(nodes)
    tolerates_more = with_device.tolerated_failures() > without_device.tolerated_failures()
    has_fewer_critical = len(with_device.critical_nodes()) < len(without_device.critical_nodes())
    is_even = sum(nodes.values()) % 2 == 0
    return with_device if is_even and (tolerates_more or has_fewer_critical) else None


def cap_at_one_vote(nodes: Mapping[int, int]) -> dict[int, int]:
    """Cap each node at one vote. Nodes with no vote stay at zero."""
    return {node: min(votes, 1) for node, votes in nodes.items()}
