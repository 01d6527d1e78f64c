"""Random sequences of faults, to find the combinations that nobody has thought of.

A run performs a few random steps and then repairs everything. The cluster must regain all votes.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Callable
from functools import partial

from tests.e2e.lab.faults import kill_daemon
from tests.e2e.lab.node import HEURISTICS_FAIL, HEURISTICS_HANG
from tests.e2e.lab.scene import ARBITRATOR, Fault, Scene

MAX_STEPS = 5

# The range for the duration of a long outage of the arbitrator.
MIN_OUTAGE_S = 8.0
MAX_OUTAGE_S = 120.0

# The time for a node's monitor to notice that Corosync has exited.
COROSYNC_EXIT_TIMEOUT_S = 60.0


def run_random_steps(scene, without=frozenset()):
    """Run random `STEPS` at random intervals, repair the cluster, and return the start time."""
    start = time.monotonic()
    # A run never has both hangs and cuts. A hung daemon on an unreachable host looks like a host
    # without power, so safety is not promised for that combination.
    excluded = scene.rng.choice((HANG_STEPS, ARBITRATOR_CUT_STEPS)) | without
    if scene.cluster.settings.heuristics_s is None:
        excluded |= HEURISTICS_STEPS
    names = [name for name in STEPS if name not in excluded]
    for _ in range(scene.rng.randint(2, MAX_STEPS)):
        name = scene.rng.choice(names)
        scene.log_step(name)
        STEPS[name](scene)
        scene.pause(0.0, scene.rng.choice((1.0, 3.0, 2.5 * scene.heartbeat_s)))
    scene.log_step("everything is repaired")
    _resume_and_check_thirdvote_daemons(scene)
    scene.cluster.restore()
    # Corosync may react to a short interruption only after it has been repaired.
    time.sleep(scene.detection_s)
    scene.cluster.wait_all_votes()
    return start


def _resume_and_check_thirdvote_daemons(scene):
    """Resume each `thirdvote node`, and assert that it has survived everything but SIGKILL."""
    for node in scene.cluster.nodes:
        daemon = node.qdevice
        if node.has_own_daemon and daemon is not None:
            daemon.signal(signal.SIGCONT)
            assert daemon.running or daemon.wait() == -signal.SIGKILL, (
                f"the daemon on {node.name} ended with status {daemon.wait()}"
            )


def _pick_node(scene):
    return scene.rng.choice(scene.cluster.nodes)


def _split(scene):
    node_ids = [node.number for node in scene.cluster.nodes]
    size = scene.rng.randrange(1, len(node_ids))
    scene.rng.shuffle(node_ids)
    scene.split(tuple(node_ids[:size]), tuple(node_ids[size:]))


def _isolate_node(scene):
    scene.isolate(_pick_node(scene).number)


def _pull_cable(scene):
    node = _pick_node(scene)
    if node.on:
        scene.cluster.switch.pull(node.name)


def _cut_path_to_arbitrator(scene):
    scene.cluster.switch.partition([_pick_node(scene).name], [ARBITRATOR])


def _drop_one_direction(scene):
    ports = [*(node.name for node in scene.cluster.nodes), ARBITRATOR]
    sender, receiver = scene.rng.sample(ports, 2)
    scene.cluster.switch.partition(lost=[(sender, receiver)])


def _heal_network(scene):
    scene.cluster.switch.heal()


def _cut_power(scene):
    node = _pick_node(scene)
    if node.on:
        scene.cluster.cut_power(node)


def _power_on(scene):
    for node in scene.cluster.nodes:
        if not node.on:
            scene.cluster.start_node(node)


def _kill_daemon(scene):
    node = _pick_node(scene)
    if node.qdevice is None or node.qdevice.stopped:
        return
    # On an unreachable host, a killed daemon looks like a power cut, as a hung one does. See
    # docs/guarantees.md.
    if scene.cluster.switch.connects(node.name, ARBITRATOR):
        kill_daemon(node.number)(scene)


def _start_daemons(scene):
    for node in scene.cluster.nodes:
        if node.is_corosync_running and node.qdevice is not None and not node.qdevice.running:
            node.start_qdevice()


def _hang_daemon(scene):
    daemon = _pick_node(scene).qdevice
    if daemon is not None:
        daemon.signal(signal.SIGSTOP)


def _resume_daemons(scene):
    for node in scene.cluster.nodes:
        if node.qdevice is not None and node.qdevice.stopped:
            node.qdevice.signal(signal.SIGCONT)


def _stop_corosync(scene, signum):
    node = _pick_node(scene)
    if node.is_corosync_running:
        node.corosync.signal(signum)
        node.corosync.wait()
        scene.cluster.watch.wait(
            lambda states: not states[node.number].ring,
            COROSYNC_EXIT_TIMEOUT_S,
            f"the end of corosync on {node.name}",
        )


def _start_corosync(scene):
    for node in scene.cluster.nodes:
        if node.on and not node.is_corosync_running:
            scene.cluster.start_node(node)


def _reload_corosync(scene):
    # The file is unchanged, so it does not matter which nodes the reload reaches. The command
    # fails while a ring is forming.
    if running_nodes := [node for node in scene.cluster.nodes if node.is_corosync_running]:
        scene.rng.choice(running_nodes).run("corosync-cfgtool", "-R", check=False)


def _change_heuristics(scene):
    node = _pick_node(scene)
    scripts = (HEURISTICS_FAIL, HEURISTICS_HANG, scene.cluster.settings.heuristics)
    node.set_heuristics(scene.rng.choice(scripts))


def _restart_arbitrator(scene, signum):
    arbitrator = scene.cluster.arbitrator
    if arbitrator.server is not None:
        arbitrator.server.signal(signum)
        arbitrator.server.wait()
        arbitrator.start_server()


def _reset_arbitrator(scene):
    scene.cluster.arbitrator.power_off()
    scene.cluster.arbitrator.power_on()
    scene.pause(0.0, scene.heartbeat_s)
    scene.cluster.arbitrator.start_server()


def _suspend_arbitrator(scene):
    server = scene.cluster.arbitrator.server
    if server is not None:
        server.signal(signal.SIGSTOP)
        scene.pause(0.5, scene.heartbeat_s)
        server.signal(signal.SIGCONT)


def _take_arbitrator_down(scene):
    """Stop the server, so that connections are refused, or its machine, so that they time out."""
    arbitrator = scene.cluster.arbitrator
    take_down = scene.rng.choice((arbitrator.stop_server, arbitrator.power_off))
    take_down()
    # The distribution is log-uniform, so longer outages are rarer.
    time.sleep(MIN_OUTAGE_S * (MAX_OUTAGE_S / MIN_OUTAGE_S) ** scene.rng.random())


def _start_arbitrator(scene):
    arbitrator = scene.cluster.arbitrator
    if not arbitrator.on:
        arbitrator.power_on()
    if arbitrator.server is None:
        arbitrator.start_server()


STEPS: dict[str, Callable[[Scene], None]] = {
    # Splits are listed twice, which makes them twice as likely.
    "the nodes are split": _split,
    "the nodes are split (again)": _split,
    "a node is isolated": _isolate_node,
    "a cable is pulled": _pull_cable,
    "a node loses the path to the arbitrator": _cut_path_to_arbitrator,
    "one direction is lost": _drop_one_direction,
    "the network is whole": _heal_network,
    "a node loses its power": _cut_power,
    "power is back": _power_on,
    "a daemon is killed": _kill_daemon,
    "killed daemons start": _start_daemons,
    "a daemon hangs": _hang_daemon,
    "hung daemons go on": _resume_daemons,
    "corosync ends": partial(_stop_corosync, signum=signal.SIGTERM),
    "corosync is killed": partial(_stop_corosync, signum=signal.SIGKILL),
    "corosync starts": _start_corosync,
    "corosync reads its configuration again": _reload_corosync,
    "heuristics change": _change_heuristics,
    "the arbitrator ends and starts": partial(_restart_arbitrator, signum=signal.SIGTERM),
    "the arbitrator is killed and starts": partial(_restart_arbitrator, signum=signal.SIGKILL),
    "the arbitrator's host is reset": _reset_arbitrator,
    "the arbitrator stops for a while": _suspend_arbitrator,
    "the arbitrator is gone for long": _take_arbitrator_down,
    "the arbitrator is back": _start_arbitrator,
}

HEURISTICS_STEPS = frozenset({"heuristics change"})
LONG_STEPS = frozenset({"the arbitrator is gone for long"})
HANG_STEPS = frozenset({"a daemon hangs", "hung daemons go on"})

# The steps that kill daemons. Without them, the same processes run throughout.
DAEMON_KILL_STEPS = frozenset({"a daemon is killed", "a node loses its power"})

# The steps that separate nodes from each other. Without them, no node may lose quorum.
PARTITION_STEPS = frozenset(
    {
        "the nodes are split",
        "the nodes are split (again)",
        "a node is isolated",
        "a cable is pulled",
        "one direction is lost",
        "a node loses its power",
        "corosync ends",
        "corosync is killed",
    }
)

# The steps that can cut a running node off from the arbitrator.
ARBITRATOR_CUT_STEPS = frozenset(
    {
        "a node is isolated",
        "a cable is pulled",
        "a node loses the path to the arbitrator",
        "one direction is lost",
    }
)


def random_fault(number, nodes=2, without=LONG_STEPS):
    """Return a fault that runs random `STEPS`, except for those named in `without`."""
    return Fault(
        f"random steps {number}",
        partial(run_random_steps, without=without),
        winners=frozenset(range(1, nodes + 1)),
        keeps=without >= PARTITION_STEPS,
        is_random=True,
    )
