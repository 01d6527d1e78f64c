"""Tests for the rules that all advice follows, in each of its text forms."""

from dataclasses import replace
from itertools import dropwhile

import pytest

from tests.support.samples.clusters import (
    BOOT_GUARD_TIMEOUTS,
    LAST_QUORATE_HOLDER,
    build_cluster,
    build_degraded_cluster,
    build_node,
    build_split_cluster,
    build_stale_waiting_cluster,
)
from thirdvote.api.shapes import Absent, KnownNode
from thirdvote.explain.advice.steps import TOO_LONG_TEXT, format_short_paragraph
from thirdvote.explain.health.cluster_health import assess_cluster, assess_offline_cluster

# The longest value that a sensor in Home Assistant can have.
MAX_STATE_LENGTH = 255

WAITING = build_stale_waiting_cluster()
OFFLINE = Absent(name="office", nodes=(1, 2), last=(1,), needed_vote=True, ha_guests="possible")
SILENT_HOLDER = replace(LAST_QUORATE_HOLDER, why="silent")

PACEMAKER_CLUSTERS = {
    "failed": build_degraded_cluster(),
    "split": build_split_cluster(),
    "waiting": replace(WAITING, ha_guests="none", holders=(SILENT_HOLDER,)),
    "off": replace(OFFLINE, ha_guests="none", stopped=True),
    "unreachable": Absent(name="office"),
}
CLUSTERS = PACEMAKER_CLUSTERS | {
    "failed with guests": build_degraded_cluster(ha_guests="possible"),
    "split with guests": replace(build_split_cluster(), ha_guests="possible"),
    "no guard": WAITING,
    "guard": replace(WAITING, times=BOOT_GUARD_TIMEOUTS),
    "released": build_degraded_cluster(released=(2,)),
    "marked": build_degraded_cluster(released=(2,), marked=True),
    "marked and split": replace(
        build_split_cluster(), ha_guests="possible", released=(2,), marked=True
    ),
    "marked and off": replace(OFFLINE, stopped=True, released=(2,), marked=True),
    "unreachable with guests": replace(OFFLINE, unconnected=(KnownNode(node=1, ending="silent"),)),
    "rejoined": build_cluster(released=(2,), rejoined=(2,)),
    "off after a release": replace(OFFLINE, stopped=True, released=(2,)),
    "doubtful takeover": replace(OFFLINE, last=(), needed_vote=False, released=(2,)),
}


def assess(cluster):
    is_offline = isinstance(cluster, Absent)
    return assess_offline_cluster(cluster) if is_offline else assess_cluster(cluster)


@pytest.fixture(params=CLUSTERS)
def steps(request):
    return assess(CLUSTERS[request.param]).steps


def check_warnings(steps, text):
    """Check that a text skips no step, and has the warnings of the steps that it keeps."""
    text = text.lower()
    kept = tuple(step for step in steps if step.title.lower() in text)
    assert kept == steps[: len(kept)]
    for step in kept:
        assert step.caution.lower() in text
        if step.last_resort:
            assert step.last_resort.case.lower() in text
        if step.last_resort and step.command:
            assert step.last_resort.loss.lower() in text


def test_short_paragraph_keeps_warnings(steps):
    for max_length in range(50, 1500, 25):
        text = format_short_paragraph(steps, max_length)
        assert len(text) <= max_length
        check_warnings(steps, text)


def test_first_step_fits_an_mqtt_value(steps):
    assert format_short_paragraph(steps, MAX_STATE_LENGTH) != TOO_LONG_TEXT


def test_one_last_resort_follows_the_safe_steps(steps):
    """The dashboard would otherwise change their order, or show the wrong loss."""
    rest = dropwhile(lambda step: step.last_resort is None, steps)
    assert steps[0].last_resort is None
    assert len({step.last_resort for step in rest}) <= 1


@pytest.mark.parametrize("name", PACEMAKER_CLUSTERS)
def test_pacemaker_advice_has_nothing_of_proxmox(name):
    advice = assess(PACEMAKER_CLUSTERS[name]).to_do
    assert [word for word in ("guest", "replication", "take-over", "pve") if word in advice] == []


def test_replication_warning_names_every_failed_node():
    nodes = [build_node(node, [4, 5, 6], configured=range(1, 7)) for node in (4, 5, 6)]
    first, *_ = assess(build_cluster(*nodes, stopped=(1,), ha_guests="possible")).steps
    assert "node 2 and node 3's return erases their unreplicated changes" in first.caution


@pytest.mark.parametrize("name", PACEMAKER_CLUSTERS)
def test_pacemaker_advice_links_to_the_manual(name):
    assert any(step.manual for step in assess(PACEMAKER_CLUSTERS[name]).steps)


@pytest.mark.parametrize("ha_guests", ["none", "possible"])
def test_stopped_daemon_links_to_the_missing_vote(ha_guests):
    stopped = KnownNode(node=2, ending="stopped", reached=True, reached_s=40.0)
    cluster = build_cluster(build_node(1), unconnected=(stopped,), ha_guests=ha_guests)
    assert [step.manual.heading for step in assess(cluster).steps] == ["The vote is missing"]


def test_only_the_first_step_may_begin_with_first(steps):
    assert not any(step.title.startswith("first") for step in steps[1:])


@pytest.mark.parametrize("has_replication", [True, None, False])
@pytest.mark.parametrize("name", ["marked", "marked and split", "marked and off", "rejoined"])
def test_disks_come_before_the_node_after_a_takeover(name, has_replication):
    steps = assess(replace(CLUSTERS[name], has_replication=has_replication)).steps

    about_disks = [step for step in steps if "disks" in step.title]
    assert len(about_disks) == (has_replication is not False)
    for step in about_disks:
        assert step.title.startswith("if you use") == (has_replication is None)
        assert step.host == "node 1"
        earlier_titles = [other.title for other in steps[: steps.index(step)]]
        assert not any("node 2" in title or "repair" in title for title in earlier_titles)


def test_every_node_that_is_released_is_unplugged_first():
    nodes = [build_node(node, [3, 4], has_vote=False, configured=range(1, 5)) for node in (3, 4)]
    holders = LAST_QUORATE_HOLDER, replace(SILENT_HOLDER, node=2)
    *_, unplug, release = assess(build_cluster(*nodes, holders=holders, ha_guests="possible")).steps
    assert "node 1 and node 2" in unplug.title
    assert release.command == "thirdvote release office"


def test_first_step_suits_a_notification(steps):
    text = f"{steps[0].title}. {steps[0].caution}"
    assert len(text) <= 200
    assert "`" not in text


@pytest.mark.parametrize("name", ["failed", "split", "off", "unreachable", "failed with guests"])
def test_ordinary_outage_offers_nothing_irreversible(name):
    for step in assess(CLUSTERS[name]).steps:
        assert step.last_resort is None
        assert "thirdvote" not in step.command
