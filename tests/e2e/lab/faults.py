"""The catalogue of faults for the handover tests and `python -m bench.handover`.

There are two kinds of building block, and both take a `Scene`. An *action* just breaks something.
An *injector* also returns the time from which to measure, so it can be used in a `Fault`. Most
functions here build one of the two for given nodes.
"""

import signal
import time

from tests.e2e.lab.scene import ARBITRATOR, Fault, port_names

# The winners of a split have quorum for at least this long before the next step.
AFTER_SPLIT_DELAY_S = 0.2


def fault_name(fault):
    """Return the ID for a test that is parametrised with a fault."""
    return fault.name


def cable_pulled(node_id):
    """Return an injector that pulls a node's network cable."""

    def inject(scene):
        fault_at = time.monotonic()
        scene.cluster.switch.pull(f"n{node_id}")
        return fault_at

    return inject


def isolated(*node_ids):
    """Return an injector that cuts these nodes off from all other machines."""

    def inject(scene):
        fault_at = time.monotonic()
        scene.isolate(*node_ids)
        return fault_at

    return inject


def _while_vote_may_count(scene):
    """Return the range of delays in which isolated nodes may still count the device's vote."""
    return 0.5 * scene.detection_s, scene.detection_s + 2 * scene.heartbeat_s


def _as_ring_forms(scene):
    """Return the range of delays just before isolated nodes form their own ring."""
    return 0.9 * scene.detection_s, 0.99 * scene.detection_s


def _as_daemons_time_out(scene):
    """Return the range of delays in which isolated daemons give up on the arbitrator.

    What they cast at that point does not reach the other nodes.
    """
    return 1.3 * scene.heartbeat_s, 2 * scene.heartbeat_s


def isolated_then_apart(*node_ids, delay_range=_while_vote_may_count):
    """Return an injector that isolates these nodes together, and later from each other too."""

    def inject(scene):
        fault_at = time.monotonic()
        scene.isolate(*node_ids)
        scene.pause(*delay_range(scene))
        others = [node.name for node in scene.cluster.nodes if node.number not in node_ids]
        single_nodes = [[port] for port in port_names(node_ids)]
        scene.cluster.switch.partition([*others, ARBITRATOR], *single_nodes)
        return fault_at

    return inject


def power_cut(*node_ids):
    """Return an injector that cuts the power of these nodes."""

    def inject(scene):
        fault_at = time.monotonic()
        for node_id in node_ids:
            scene.cluster.cut_power(scene.node(node_id))
        return fault_at

    return inject


def split(*partitions):
    """Return an injector that splits the nodes, all of which still reach the arbitrator."""

    def inject(scene):
        fault_at = time.monotonic()
        scene.split(*partitions)
        return fault_at

    return inject


def one_way_loss(sender, receiver):
    """Return an injector that drops only the packets from one node to another."""

    def inject(scene):
        fault_at = time.monotonic()
        scene.cluster.switch.partition(lost=[(f"n{sender}", f"n{receiver}")])
        return fault_at

    return inject


def after_split(action, winners=(1,), losers=(2,)):
    """Return an injector that lets `winners` win a split, and runs `action` within a heartbeat."""

    def inject(scene):
        scene.split(winners, losers)
        scene.wait_for_winners(*winners)
        time.sleep(AFTER_SPLIT_DELAY_S)
        scene.pause_within_heartbeat(winners[0])
        fault_at = time.monotonic()
        action(scene)
        return fault_at

    return inject


def silence(*node_ids):
    """Return an action that isolates these nodes."""
    return lambda scene: scene.isolate(*node_ids)


def drop_requests(scene):
    """Keep the nodes split, and drop the packets from node 1 to the arbitrator."""
    scene.cluster.switch.partition(["n1"], ["n2"], lost=[("n1", ARBITRATOR)])


def drop_replies(scene):
    """Keep the nodes split, and drop the packets from the arbitrator to node 1."""
    scene.cluster.switch.partition(["n1"], ["n2"], lost=[(ARBITRATOR, "n1")])


def kill_daemon(node_id):
    """Return an action that kills a node's daemon."""

    def action(scene):
        daemon = scene.node(node_id).qdevice
        assert daemon is not None
        daemon.kill()

    return action


def restart_daemon(node_id):
    """Return an action that kills a node's daemon and restarts it, as systemd would."""

    def action(scene):
        kill_daemon(node_id)(scene)
        scene.node(node_id).start_qdevice()

    return action


def hang_daemon(node_id):
    """Return an action that suspends a node's daemon."""

    def action(scene):
        daemon = scene.node(node_id).qdevice
        assert daemon is not None
        daemon.signal(signal.SIGSTOP)

    return action


def daemon_killed_then_split(scene):
    """Kill node 1's daemon, and split the nodes about a second later."""
    kill_daemon(1)(scene)
    scene.pause(0.5, 1.5)
    fault_at = time.monotonic()
    scene.split((1,), (2,))
    return fault_at


def during_undetected_split(action):
    """Return an injector that splits the nodes, and runs `action` before the new rings form."""

    def inject(scene):
        fault_at = time.monotonic()
        scene.split((1,), (2,))
        scene.pause(0.25 * scene.detection_s, 0.95 * scene.detection_s)
        action(scene)
        return fault_at

    return inject


def daemon_hangs_then_split(scene):
    """Suspend node 1's daemon, and split the nodes within a second."""
    hang_daemon(1)(scene)
    scene.pause(0.0, 1.0)
    fault_at = time.monotonic()
    scene.split((1,), (2,))
    return fault_at


def isolated_and_hung(scene):
    """Suspend node 1's daemon, and isolate the node."""
    hang_daemon(1)(scene)
    fault_at = time.monotonic()
    scene.isolate(1)
    return fault_at


def path_cut_then_isolated(node_id):
    """Return an injector that cuts a node off from the arbitrator, and later from its peer too.

    The delay is long enough for the node's daemon to time out and start reconnecting.
    """

    def inject(scene):
        scene.cluster.switch.partition([f"n{node_id}"], [ARBITRATOR])
        scene.pause(2.2 * scene.heartbeat_s, 4 * scene.heartbeat_s)
        fault_at = time.monotonic()
        scene.isolate(node_id)
        return fault_at

    return inject


def reset_arbitrator(scene):
    """Power-cycle the arbitrator, and let node 2, which does not have the vote, reach it first."""
    arbitrator = scene.cluster.arbitrator
    arbitrator.power_off()
    scene.isolate(1)
    arbitrator.power_on()
    arbitrator.start_server()
    scene.pause(2.0, 4.0)
    scene.split((1,), (2,))


def restart_arbitrator(scene):
    """Kill and restart the server. Its sockets close, so each node reconnects in its own time."""
    server = scene.cluster.arbitrator.server
    assert server is not None
    server.kill()
    scene.cluster.arbitrator.start_server()


def suspend_arbitrator(seconds):
    """Return an action that suspends the server for a while."""

    def action(scene):
        server = scene.cluster.arbitrator.server
        assert server is not None
        server.signal(signal.SIGSTOP)
        time.sleep(seconds)
        server.signal(signal.SIGCONT)

    return action


def vote_returns_during_split(scene):
    """Restart the server just as the nodes split.

    Corosync has already lost its token when the nodes regain the vote, so their messages about it
    are queued until the new ring has formed.
    """
    server = scene.cluster.arbitrator.server
    assert server is not None
    server.kill()
    fault_at = time.monotonic()
    scene.split((1,), (2,))
    scene.cluster.arbitrator.start_server()
    return fault_at


def vote_returns_then_isolated(scene):
    """Let node 1 lose and regain the vote while its ring is failing, and then isolate it."""
    scene.split((1,), (2,))
    restart_daemon(1)(scene)
    scene.pause(0.65 * scene.detection_s, 0.85 * scene.detection_s)
    fault_at = time.monotonic()
    scene.isolate(1)
    return fault_at


def shut_down(node_id):
    """Return an injector that stops the daemon and then Corosync, as a system shutdown does."""

    def inject(scene):
        node = scene.node(node_id)
        assert node.corosync is not None
        fault_at = time.monotonic()
        node.stop_qdevice()
        node.corosync.stop()
        return fault_at

    return inject


def while_healthy(action):
    """Return an injector that runs `action`, and waits until the cluster has all votes again."""

    def inject(scene):
        fault_at = time.monotonic()
        action(scene)
        scene.cluster.wait_all_votes()
        return fault_at

    return inject


def cut_paths_to_arbitrator(*node_ids):
    """Return an action that cuts these nodes off from the arbitrator, long enough to be noticed."""

    def action(scene):
        scene.cluster.switch.partition(port_names(node_ids), [ARBITRATOR])
        scene.pause(1.5 * scene.heartbeat_s, 2.5 * scene.heartbeat_s)
        scene.cluster.switch.heal()

    return action


# Values for `Fault.winners`.
NODE_1_WINS = frozenset({1})
NODE_2_WINS = frozenset({2})
EITHER = None
FIRST_HALF = frozenset({1, 2})
SECOND_HALF = frozenset({3, 4})

TWO_NODE_FAULTS = (
    Fault("node 1 isolated (cable)", cable_pulled(1), NODE_2_WINS),
    Fault("node 2 isolated (packets dropped)", isolated(2), NODE_1_WINS),
    Fault("node 1 without power", power_cut(1), NODE_2_WINS),
    Fault("node 2 without power", power_cut(2), NODE_1_WINS),
    Fault("split", split((1,), (2,)), NODE_1_WINS),
    Fault("split, then the holder's path is silent", after_split(silence(1)), NODE_2_WINS),
    Fault("split, then the holder's daemon is killed", after_split(kill_daemon(1)), NODE_2_WINS),
    Fault(
        "split, then the holder's daemon is killed and starts again",
        after_split(restart_daemon(1)),
        EITHER,
    ),
    Fault("split, then the holder's daemon hangs", after_split(hang_daemon(1)), NODE_2_WINS),
    Fault("daemon killed, then split", daemon_killed_then_split, NODE_2_WINS),
    Fault(
        "split, and the daemon is killed before corosync sees it",
        during_undetected_split(kill_daemon(1)),
        NODE_2_WINS,
    ),
    Fault(
        "split, and the daemon hangs before corosync sees it",
        during_undetected_split(hang_daemon(1)),
        NODE_2_WINS,
    ),
    Fault("daemon hangs, then split", daemon_hangs_then_split, NODE_2_WINS),
    Fault("node 1 long without arbitrator, then isolated", path_cut_then_isolated(1), NODE_2_WINS),
    Fault("node 2 long without arbitrator, then isolated", path_cut_then_isolated(2), NODE_1_WINS),
    Fault(
        "split, node 1's daemon starts again, then node 1 is isolated",
        vote_returns_then_isolated,
        NODE_2_WINS,
    ),
    Fault("node 2 does not hear node 1", one_way_loss(1, 2), NODE_1_WINS),
    Fault("node 1 does not hear node 2", one_way_loss(2, 1), NODE_1_WINS),
    Fault("node 2 shuts down", shut_down(2), NODE_1_WINS, keeps=True),
)

# No server can distinguish such a node from one without power, so safety is not promised.
UNREACHABLE_AND_HUNG = Fault(
    "node 1 isolated, and its daemon hangs", isolated_and_hung, NODE_2_WINS
)

# Faults of the arbitrator, or of the path to it, during a split.
ARBITRATOR_FAULTS = (
    Fault("the arbitrator restarts just as the nodes split", vote_returns_during_split, EITHER),
    Fault("split, then the arbitrator's host is reset", after_split(reset_arbitrator), EITHER),
    Fault("split, then the arbitrator is killed", after_split(restart_arbitrator), EITHER),
    Fault("split, then the arbitrator stops for 5 s", after_split(suspend_arbitrator(5)), EITHER),
    Fault("split, then the holder's requests are lost", after_split(drop_requests), NODE_2_WINS),
    Fault("split, then the holder hears no reply", after_split(drop_replies), NODE_2_WINS),
)

# Faults through which both nodes must keep quorum.
HARMLESS_FAULTS = tuple(
    Fault(name, while_healthy(action), frozenset({1, 2}), keeps=True)
    for name, action in (
        ("the arbitrator stops for 5 s", suspend_arbitrator(5)),
        ("node 1 does not reach the arbitrator", cut_paths_to_arbitrator(1)),
        ("no node reaches the arbitrator", cut_paths_to_arbitrator(1, 2)),
        ("a daemon is killed and starts again", restart_daemon(1)),
    )
)

THREE_NODE_LMS_FAULTS = (
    Fault("node 1 isolated (cable)", cable_pulled(1), frozenset({2, 3}), keeps=True),
    Fault(
        "two nodes isolated together, then from each other",
        isolated_then_apart(1, 2),
        frozenset({3}),
    ),
    Fault("split 1 : 1 : 1", split((1,), (2,), (3,)), NODE_1_WINS),
    Fault(
        "split 1 : 2, then the holders' path is silent",
        after_split(silence(2, 3), (2, 3), (1,)),
        NODE_1_WINS,
    ),
)

FOUR_NODE_FAULTS = (
    Fault("node 4 isolated", isolated(4), frozenset({1, 2, 3}), keeps=True),
    Fault(
        "nodes 1 and 2 isolated together, then from each other",
        isolated_then_apart(1, 2),
        SECOND_HALF,
    ),
    Fault(
        "nodes 3 and 4 isolated together, then from each other",
        isolated_then_apart(3, 4),
        FIRST_HALF,
    ),
    Fault(
        "the same, just as their ring forms",
        isolated_then_apart(3, 4, delay_range=_as_ring_forms),
        FIRST_HALF,
    ),
    Fault(
        "the same, just as they give up",
        isolated_then_apart(3, 4, delay_range=_as_daemons_time_out),
        FIRST_HALF,
    ),
    Fault("nodes 1 and 2 without power", power_cut(1, 2), SECOND_HALF),
    Fault(
        "split 2 : 2, then the holders' path is silent",
        after_split(silence(1, 2), (1, 2), (3, 4)),
        SECOND_HALF,
    ),
    Fault("split 1 : 1 : 2", split((1,), (2,), (3, 4)), SECOND_HALF),
)


def select_faults(*names):
    """Return the two-node faults with these names, for tests that need only a sample."""
    faults = tuple(
        fault
        for fault in (*TWO_NODE_FAULTS, *ARBITRATOR_FAULTS, *HARMLESS_FAULTS)
        if fault.name in names
    )
    assert len(faults) == len(names)
    return faults
