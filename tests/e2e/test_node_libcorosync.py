"""Tests for the bindings of libvotequorum, libcmap and libcpg, on real Corosync nodes.

A `Caller` is a process on a node that makes library calls for the test and reports callbacks as
events. The reply to a call has an `answer` or an `error`, its time `at`, and the seconds it `took`.
Each test starts with one caller on each of two nodes, and both cast the device's vote.
"""

import re
import signal
import time

import pytest

from tests.e2e.lab.libcorosync_lab import Caller, bare_nodes
from tests.e2e.lab.node import MachineHost
from thirdvote.extras.node_daemon.corosync_services import (
    CALL_TIMEOUT_S,
    CMAP_CALL_TIMEOUT_S,
    InfoFlags,
)

pytestmark = pytest.mark.slow

RELOAD_KEY = "config.totemconfig_reload_in_progress"
TIMEOUT_KEY = "quorum.device.timeout"
SYNC_TIMEOUT_KEY = "quorum.device.sync_timeout"
CMAPCTL_LINE = re.compile(r"^(?P<key>\S+) \(\w+\) = ?(?P<value>.*)$")
# Unlike statistics, these keys do not change between two reads.
STATIC_KEY_PREFIXES = ("totem.", "quorum.", "nodelist.", "logging.")

# VOTEQUORUM_INFO_QDEVICE_MASTER_WINS
MASTER_WINS = InfoFlags(512)
# The state of a node in a quorum callback.
NODESTATE_MEMBER = 1

# The delay that a busy machine may add to a Corosync timeout. The default timeouts are longer.
SLACK_S = 4.0


@pytest.fixture(scope="module")
def nodes(real_nodes, tmp_path_factory):
    with bare_nodes(tmp_path_factory.mktemp("libcorosync")) as started_nodes:
        yield started_nodes


@pytest.fixture
def callers(nodes):
    with nodes.callers() as started_callers:
        yield started_callers


def get_flags(caller):
    return InfoFlags(caller.call_for_result("info")["flags"])


def start_polling(caller):
    """Cast the device's vote periodically, as a daemon does."""
    caller.send_command(poll=True, every=0.1)


def stop_polling(caller):
    caller.send_command(poll=False, every=None)


def wait_for_event(caller, kind, **fields):
    """Return the first event of this kind that has these fields."""
    expected = {"kind": kind, **fields}
    return caller.wait(lambda event: expected.items() <= event.items(), f"the event {expected}")


def split_nodes(nodes):
    """Split the nodes, and return the time at which node 1 entered a ring of its own."""
    nodes.switch.partition(["n1"], ["n2"])
    return nodes.watch.wait(lambda states: states[1].ring == {1}, 20, "the ring changes")


def test_votequorum_reports_state_and_accepts_device_vote(nodes, callers):
    first, _ = callers

    # Tracking starts with the current ring, followed by its quorum.
    ring, *_ = first.get_events("ring")
    quorum, *_ = first.get_events("quorum")
    assert ring["members"] == [1, 2]
    assert quorum["quorate"] is True
    assert quorum["nodes"] == {"1": NODESTATE_MEMBER, "2": NODESTATE_MEMBER}
    assert ring["at"] <= quorum["at"]

    # `info` describes the local node, or the node with the given ID.
    info = first.call_for_result("info")
    assert info["votes"] == 1
    assert info["expected_votes"] == 3
    flags = get_flags(first)
    assert InfoFlags.DEVICE_REGISTERED in flags
    assert InfoFlags.DEVICE_CASTS_VOTE in flags
    assert first.call_for_result("info", 2)["votes"] == 1
    assert first.call("info", 9)["error"] == "NOT_EXIST"

    # A poll casts or withdraws the vote, but only for the current ring.
    stop_polling(first)
    old_ring_sequence = 1
    assert first.call_for_result("poll", True) == "DONE"
    assert first.call_for_result("poll", True, old_ring_sequence) == "OLD_RING"
    assert first.call_for_result("poll", False) == "DONE"
    assert InfoFlags.DEVICE_CASTS_VOTE not in get_flags(first)

    first.call_for_result("master_wins", "Qdevice", True)
    assert MASTER_WINS in get_flags(first)
    first.call_for_result("master_wins", "Qdevice", False)

    first.call_for_result("unregister", "Qdevice")
    assert InfoFlags.DEVICE_REGISTERED not in get_flags(first)
    assert first.call("poll", True)["error"] == "NOT_EXIST"

    # Setting the expected votes triggers a callback.
    assert first.get_events("expected") == []
    nodes.nodes[0].run("corosync-quorumtool", "-e", "3")
    wait_for_event(first, "expected", votes=3)


def test_cmap_values_match_cmapctl(nodes, callers):
    first, _ = callers

    values = first.call_for_result("items", "")
    lines = nodes.nodes[0].run("corosync-cmapctl").splitlines()

    matches = filter(None, map(CMAPCTL_LINE.match, lines))
    cmapctl_values = {match["key"]: match["value"] for match in matches}
    assert len(cmapctl_values) > 100
    assert cmapctl_values.keys() <= values.keys()
    for key, cmapctl_value in cmapctl_values.items():
        if key.startswith(STATIC_KEY_PREFIXES):
            assert str(values[key]) == cmapctl_value, key

    assert first.call_for_result("get", "totem.token") == 1000
    assert first.call_for_result("get", "totem.cluster_name") == "lab"
    assert first.call_for_result("get", "no.such.key") is None
    assert first.call("delete", "no.such.key")["error"] == "NOT_EXIST"


def test_reload_is_reported_and_reverts_runtime_keys(nodes, callers):
    first, second = callers
    # The last argument says whether the key is a prefix.
    first.call_for_result("track_key", RELOAD_KEY, False)
    first.call_for_result("track_key", "quorum.device.", True)
    first.call_for_result("set_u32", TIMEOUT_KEY, 1000)
    second.call_for_result("set_u32", TIMEOUT_KEY, 1000)
    wait_for_event(first, "key", key=TIMEOUT_KEY)
    event_count = len(first.events)

    nodes.configure(sync_timeout_ms=20_000)
    nodes.reload()
    reload_start = first.wait(
        lambda event: event.get("key") == RELOAD_KEY, "the reload begins", since=event_count
    )
    reload_end = first.wait(
        lambda event: event.get("key") == RELOAD_KEY and event is not reload_start,
        "the reload ends",
        since=event_count,
    )

    key_events = [event for event in first.events[event_count:] if event.get("kind") == "key"]
    first_event, *changes, last_event = key_events
    assert first_event == reload_start
    assert {change["key"] for change in changes} == {TIMEOUT_KEY, SYNC_TIMEOUT_KEY}
    assert last_event == reload_end
    # The first event may have the value 0 too, if the reload is over before the key is read.
    assert reload_end["value"] == 0
    assert first.call_for_result("get", TIMEOUT_KEY) is None
    assert first.call_for_result("get", SYNC_TIMEOUT_KEY) == 20_000
    assert second.call_for_result("get", TIMEOUT_KEY) is None

    nodes.configure()
    nodes.reload()
    assert first.call_for_result("get", SYNC_TIMEOUT_KEY) is None


def test_device_timeouts_can_be_set_at_runtime(nodes, callers):
    first, second = callers
    # The values outlive the process that sets them.
    setter = Caller(nodes.nodes[0])
    setter.call_for_result("set_u32", TIMEOUT_KEY, 1000)
    setter.call_for_result("set_u32", SYNC_TIMEOUT_KEY, 700)
    setter.end()
    second.call_for_result("set_u32", SYNC_TIMEOUT_KEY, 700)

    # Without polls, the vote expires after the timeout of 1 s.
    start = time.monotonic()
    stop_polling(first)
    last_poll_at = first.call("poll", True)["at"]
    dropped_at = nodes.watch.wait(lambda states: not states[1].cast, 10, "the vote is dropped")
    assert 0.95 < dropped_at - last_poll_at < 1.0 + SLACK_S
    assert nodes.watch.lost_quorum(1, start) == []

    # A process that has not registered the device can cast its vote too.
    other_process = Caller(nodes.nodes[0])
    other_process.call_for_result("track")
    wait_for_event(other_process, "ring")
    assert other_process.call_for_result("poll", True) == "DONE"
    nodes.watch.wait(lambda states: states[1].cast, 10, "the vote is cast again")
    other_process.end()

    # If polls keep naming the old ring, quorum ends after the sync timeout of 0.7 s.
    for caller in callers:
        caller.send_command(poll=True, every=0.1, frozen=True)
    nodes.wait_all_votes()
    new_ring_at = split_nodes(nodes)
    inquorate_at = nodes.watch.wait(lambda states: not states[1].quorate, 20, "quorum is lost")
    assert 0.65 < inquorate_at - new_ring_at < 0.7 + SLACK_S
    last_poll = first.get_events("polled")[-1]
    assert last_poll["polled"] == "OLD_RING"

    # Restore the nodes for the next test.
    nodes.switch.heal()
    for caller in callers:
        start_polling(caller)
    nodes.wait_all_votes()
    nodes.reload()


def test_reload_succeeds_once_new_ring_has_synced(nodes, callers):
    """Corosync rejects commands while it waits for the device's vote in the new ring."""
    first, _ = callers
    nodes.configure(sync_timeout_ms=5000)
    nodes.reload()
    stop_polling(first)
    split_nodes(nodes)
    # Since Corosync 3.1.9, the exit status does not show this error.
    assert "CS_ERR_TRY_AGAIN" in MachineHost(nodes.nodes[0]).run("corosync-cfgtool", "-R").stderr

    nodes.configure()
    nodes.reload()
    assert first.call_for_result("get", SYNC_TIMEOUT_KEY) is None

    # Restore the nodes for the next test.
    nodes.switch.heal()
    start_polling(first)
    nodes.wait_all_votes()
    nodes.reload()


def wait_for_message(caller, text):
    """Wait for a CPG message, and return the time of its delivery."""
    return wait_for_event(caller, "heard", words=text)["at"]


def test_cpg_message_is_delayed_only_in_breaking_ring(nodes, callers):
    first, second = callers
    token_timeout_s = nodes.settings.token_ms / 1000
    for index, caller in enumerate(callers):
        caller.call_for_result("join_group", "some group")
        # The join is a message too, so a caller that receives its own text has joined.
        caller.call_for_result("say_to_group", f"{index} is in")
        wait_for_message(caller, f"{index} is in")

    sent_at = first.call("say_to_group", "in the ring")["at"]
    delivered_at = wait_for_message(first, "in the ring")
    assert delivered_at - sent_at < token_timeout_s
    wait_for_message(second, "in the ring")

    nodes.switch.partition(["n1"], ["n2"])
    sent_at = first.call("say_to_group", "as it breaks")["at"]
    delivered_at = wait_for_message(first, "as it breaks")
    assert delivered_at - sent_at > token_timeout_s
    messages_on_second = [event["words"] for event in second.get_events("heard")]
    assert "as it breaks" not in messages_on_second

    nodes.switch.heal()
    nodes.wait_all_votes()


def get_info_with_retries(caller):
    """Call `info` until it succeeds, which shows that no earlier call is still blocked."""
    for _ in range(10_000):
        reply = caller.call("info")
        if "answer" in reply:
            return reply["answer"]
    raise AssertionError("Corosync does not respond")


def assert_connection_lost(event):
    assert event["error"] == "LIBRARY"
    assert event["lost"] is True


def test_calls_do_not_block_on_hung_or_dead_corosync(nodes, callers):
    caller, _ = callers
    node, _ = nodes.nodes
    corosync = node.corosync
    assert corosync is not None
    stop_polling(caller)
    get_info_with_retries(caller)

    # While Corosync hangs, the first call times out, and later ones fail without waiting.
    corosync.signal(signal.SIGSTOP)
    first_call = caller.call("info")
    later_calls = [caller.call("poll", True) for _ in range(10)]
    assert first_call["error"] == "TIMEOUT"
    assert first_call["lost"] is False
    assert CALL_TIMEOUT_S <= first_call["took"] < CALL_TIMEOUT_S + SLACK_S
    assert {call["error"] for call in later_calls} == {"TIMEOUT"}
    assert min(call["took"] for call in later_calls) < CALL_TIMEOUT_S / 2

    corosync.signal(signal.SIGCONT)
    assert get_info_with_retries(caller)["votes"] == 1

    # Calls to cmap have their own timeout.
    corosync.signal(signal.SIGSTOP)
    cmap_call = caller.call("get", "totem.token")
    assert cmap_call["error"] == "TIMEOUT"
    assert CMAP_CALL_TIMEOUT_S <= cmap_call["took"] < CMAP_CALL_TIMEOUT_S + SLACK_S
    assert caller.call("info")["error"] == "TIMEOUT"
    assert caller.call("connect")["error"] == "TIMEOUT"

    # When Corosync dies, each library reports the loss in a single dispatch.
    dispatches_before = caller.call_for_result("dispatches")
    corosync.kill()
    libraries = ("Votequorum", "Cmap", "Cpg")
    for library in libraries:
        assert_connection_lost(wait_for_event(caller, "lost", what=library))
    assert caller.call_for_result("dispatches") == dispatches_before + len(libraries)
    assert_connection_lost(caller.call("get", "totem.token"))
    assert_connection_lost(caller.call("poll", True))
    assert_connection_lost(caller.call("connect"))

    nodes.start(node)
