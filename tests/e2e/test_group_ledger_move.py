"""Tests for moving a real arbitrator's ledger from SQLite to etcd and back."""

import re
import socket
import sqlite3
from contextlib import ExitStack, closing

import pytest

from tests.support.fakes.raw_nodes import BOTH_NODES, connect_fake_nodes, get_vote, wait_for_vote
from tests.support.samples.ledgers import read_holders
from tests.support.servers.arbitrator_process import (
    arbitrator_process,
    ring,
    run_failing_arbitrator,
)
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.servers.group_members import is_leader, wait_for_group
from thirdvote.cli.main import main
from thirdvote.types import Vote

pytestmark = [pytest.mark.slow, needs_etcd]


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with run_etcd(tmp_path_factory.mktemp("etcd")) as server:
        yield server


# The ledger's location must follow these options.
OPTIONS = "--tls", "off", "--late-answers", "off", "--ledger"


def run_arbitrator(directory, ledger):
    return arbitrator_process(directory, *OPTIONS, ledger)


def run_command(*arguments):
    """Run a `thirdvote` command in this process, and return its exit status."""
    # Only `thirdvote serve` calls `start`.
    return main(list(arguments), start=lambda settings, reload: None)


def get_closed_by(arbitrator):
    """Return the host that left this standby's group to vote alone, if any."""
    return is_leader(arbitrator) is False and arbitrator.status()["group"]["closed_by"]


def grant_vote_to_node_1(arbitrator):
    with connect_fake_nodes(arbitrator, b"web", *BOTH_NODES) as (first, second):
        for node in (first, second):
            node.send_node_lists(ring(1, 5), configured=BOTH_NODES, members=BOTH_NODES)
        for node in (first, second):
            wait_for_vote(node, Vote.ACK)
        second.socket.close()
        first.send_node_lists(ring(1, 6), configured=BOTH_NODES, members=(1,))
        wait_for_vote(first, Vote.ACK)
        wait_for_group(lambda: arbitrator.clusters()["web"]["nodes"][0]["has_vote"])


def assert_node_1_holds_vote(arbitrator):
    """Connect node 2 alone and check that it gets no ACK. Then check that node 1 does."""
    assert arbitrator.status()["ledger"]["past_complete"]
    assert arbitrator.status()["ledger"]["records"] == 1
    with connect_fake_nodes(arbitrator, b"web", 2) as (second,):
        second.send_node_lists(ring(2, 7), configured=BOTH_NODES, members=(2,))
        while (vote := get_vote(second.receive())) is None:
            pass
        assert vote is not Vote.ACK
        with connect_fake_nodes(arbitrator, b"web", 1) as (first,):
            first.send_node_lists(ring(1, 6), configured=BOTH_NODES, members=(1,))
            wait_for_vote(first, Vote.ACK)


def test_holder_keeps_vote_when_ledger_moves_to_etcd_and_back(etcd, tmp_path):
    with run_arbitrator(tmp_path, "sqlite") as arbitrator:
        grant_vote_to_node_1(arbitrator)
    with closing(sqlite3.connect(tmp_path / "data" / "ledger.db", isolation_level=None)) as ledger:
        # Mark the ledger as complete, as it would be a minute after the first start.
        ledger.execute("UPDATE about SET doubtful = 0")
    assert read_holders(tmp_path / "data" / "ledger.db", b"web") == {1}

    # From SQLite to etcd.
    with run_arbitrator(tmp_path, etcd.url("moved")) as arbitrator:
        wait_for_group(lambda: is_leader(arbitrator))
        arbitrator.wait_for_log("the ledger is in etcd, with the records of 1 cluster.")
        assert_node_1_holds_vote(arbitrator)

    # Back to SQLite, which closes the group to other arbitrators.
    with ExitStack() as stack:
        with run_arbitrator(tmp_path, "sqlite") as arbitrator:
            arbitrator.wait_for_log("with the records of 1 cluster from etcd")
            assert_node_1_holds_vote(arbitrator)
            other = stack.enter_context(run_arbitrator(tmp_path / "other", etcd.url("moved")))
            wait_for_group(lambda: get_closed_by(other) == socket.gethostname())
            assert other.status()["group"]["leader"] is None

        # To etcd again. The URL differs, but names the same etcd and the same group.
        with run_arbitrator(tmp_path, f"{etcd.url('moved')}?hold=5s") as arbitrator:
            # The other arbitrator has been waiting to lead, but must not: it has no record of the
            # votes.
            wait_for_group(lambda: is_leader(arbitrator))
            assert_node_1_holds_vote(arbitrator)


def test_group_resumes_after_removing_lost_arbitrator(etcd, tmp_path, capsys):
    """The arbitrator left the group to vote alone, and then its host was lost."""
    with run_arbitrator(tmp_path / "a", etcd.url("lost")) as lost:
        wait_for_group(lambda: is_leader(lost))
    with run_arbitrator(tmp_path / "a", "sqlite"):
        pass

    with run_arbitrator(tmp_path / "b", etcd.url("lost")) as other:
        wait_for_group(lambda: get_closed_by(other))
        control = ("--control", str(other.control_path))
        status = run_command("status", *control)
        assert status == 1
        unwrapped_output = " ".join(capsys.readouterr().out.split())
        hint_command = re.search(r"`thirdvote (group remove .*?)`", unwrapped_output)[1]

        status = run_command(*hint_command.split(), "--yes", *control)
        assert status == 0
        wait_for_group(lambda: is_leader(other))
        # The lost arbitrator may have granted votes that etcd has no record of.
        assert not other.status()["ledger"]["past_complete"]

        with (
            pytest.raises(AssertionError, match="leads the arbitrators to which this one belongs"),
            run_arbitrator(tmp_path / "a", "sqlite"),
        ):
            # The lost host turns up and is started again.
            pass


def test_restored_arbitrator_can_vote_alone_or_rejoin_group(etcd, tmp_path):
    """A backup contains neither the ledger nor the arbitrator's ID."""
    with run_arbitrator(tmp_path, etcd.url("restored")) as arbitrator:
        wait_for_group(lambda: is_leader(arbitrator))
    with run_arbitrator(tmp_path, "sqlite"):
        pass

    for path in [tmp_path / "data" / "group.id", *(tmp_path / "data").glob("ledger.db*")]:
        path.unlink()

    with run_arbitrator(tmp_path, "sqlite"):
        pass
    with run_arbitrator(tmp_path, etcd.url("restored")) as arbitrator:
        wait_for_group(lambda: is_leader(arbitrator))


def test_arbitrator_cannot_vote_alone_while_another_leads(etcd, tmp_path):
    with run_arbitrator(tmp_path / "a", etcd.url("two")) as first:
        wait_for_group(lambda: is_leader(first))
        with run_arbitrator(tmp_path / "b", etcd.url("two")) as second:
            wait_for_group(lambda: is_leader(second) is False)
        with (
            pytest.raises(AssertionError, match="leads the arbitrators to which this one belongs"),
            run_arbitrator(tmp_path / "b", "sqlite"),
        ):
            pass


def test_accidental_change_of_group_is_rejected(etcd, tmp_path):
    """The arbitrator has its old group's keys, so both groups would serve the same nodes."""
    with run_arbitrator(tmp_path / "a", etcd.url("main")) as first:
        wait_for_group(lambda: is_leader(first))
        with run_arbitrator(tmp_path / "b", etcd.url("main")) as second:
            wait_for_group(lambda: is_leader(second) is False)

        rejected = run_failing_arbitrator(tmp_path / "b", *OPTIONS, etcd.url())
        assert "belongs to the group 'main'" in rejected.log()

        with run_etcd(tmp_path / "etcd") as other_etcd:
            rejected = run_failing_arbitrator(tmp_path / "b", *OPTIONS, other_etcd.url("main"))
            assert "names another etcd than before" in rejected.log()

        # Another name for the same etcd is accepted.
        same_etcd = etcd.url("main").replace("127.0.0.1", "localhost")
        with run_arbitrator(tmp_path / "b", same_etcd) as second:
            wait_for_group(lambda: is_leader(second) is False)
