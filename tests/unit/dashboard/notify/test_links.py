"""A dead link causes one alert and one recovery, whatever happens to the reports in between."""

import asyncio
from dataclasses import replace

import pytest

from tests.support.samples.clusters import (
    build_cluster,
    build_degraded_cluster,
    build_node,
    build_reporting_cluster,
    build_split_cluster,
)
from tests.support.servers.notification_service import Inbox
from thirdvote.api.shapes import Peer
from thirdvote.arbitrator.clusters.recorded_faults import NO_FAULTS, update_links
from thirdvote.core.settings import NOTIFY_DELAY_S
from thirdvote.dashboard.notify.alerting.messages import TITLE_PREFIX
from thirdvote.dashboard.owner_time import record_login_zone

pytestmark = pytest.mark.usefixtures("lasting_outboxes")

DUE_S = NOTIFY_DELAY_S + 30
ALERT = "office: link 1 between pve1 and pve2 is down"
RECOVERY = "office: link 1 is back"

HEALTHY = build_reporting_cluster()
DEAD = build_reporting_cluster([(1, 1), (2, 1)])
UNKNOWN = build_reporting_cluster(reporters=())
# Nodes report a link as down only after three samples.
JUST_BACK = build_reporting_cluster(age_s=120.0)
KNOWN_FACTS = {"names": DEAD.names, "times": DEAD.times, "ha_guests": DEAD.ha_guests}
LOST = build_degraded_cluster(links=DEAD.links[:1], **KNOWN_FACTS)
SPLIT = build_split_cluster(links=DEAD.links, **KNOWN_FACTS)
NO_LAN = build_cluster(build_node(1, membership_for_s=900.0), links=DEAD.links[:1], **KNOWN_FACTS)


@pytest.fixture
def inbox(tmp_path):
    inbox = Inbox(tmp_path)
    asyncio.run(inbox.start())
    return inbox


async def collect_titles(inbox, *clusters, seconds=DUE_S):
    messages = []
    for cluster in clusters:
        messages += await inbox.run_with(cluster, seconds=seconds)
    return [message.title.removeprefix(TITLE_PREFIX) for message in messages]


async def test_reports_at_different_times_cause_one_alert(inbox):
    (alert,) = await inbox.run_with(build_reporting_cluster([(1, 1)]), seconds=DUE_S)
    assert alert.title.endswith(ALERT)
    assert "What to do: Check the link's cables" in alert.body
    assert "or earlier" in alert.body

    assert not await collect_titles(inbox, DEAD, build_reporting_cluster([(2, 1)]))
    assert await collect_titles(inbox, HEALTHY) == [RECOVERY]


async def test_unknown_link_stays_down_across_a_restart(inbox):
    assert await collect_titles(inbox, DEAD, UNKNOWN) == [ALERT]
    await inbox.start()
    assert not await collect_titles(inbox, build_reporting_cluster(reporters=(1,)), DEAD, UNKNOWN)
    assert await collect_titles(inbox, HEALTHY) == [RECOVERY]


@pytest.mark.parametrize(
    "afterwards", [DEAD, UNKNOWN, JUST_BACK], ids=["dead", "unknown", "no samples"]
)
async def test_reboot_neither_repeats_nor_ends_the_alert(inbox, afterwards):
    await collect_titles(inbox, DEAD, LOST)

    (back,) = await inbox.run_with(afterwards, seconds=DUE_S)

    assert back.title.endswith("office: both nodes are online")
    assert back.title.endswith("both nodes are online")
    assert not await collect_titles(inbox, DEAD)


@pytest.mark.parametrize("cluster", [LOST, SPLIT, NO_LAN], ids=["lost", "split", "no LAN"])
async def test_worse_problem_is_not_announced_as_a_link(inbox, cluster):
    # Node 1 has not yet reported that it reaches node 2 again.
    returned = build_reporting_cluster([(1, 1)], age_s=60.0)

    problem, recovery = await collect_titles(inbox, cluster, returned, HEALTHY)

    assert "link" not in problem
    assert recovery == "office is healthy again"


async def test_recovery_does_not_wait_for_a_third_node(inbox):
    """Node 3 sends no reports, and the link's outage has ended in the history."""
    node_ids = (1, 2, 3)
    nodes = tuple(
        build_node(node, node_ids, configured=node_ids, membership_for_s=900.0) for node in node_ids
    )
    dead = replace(DEAD, nodes=nodes)
    repaired = replace(HEALTHY, nodes=nodes)
    faults, _ = update_links(NO_FAULTS, dead, 0.0)
    _, (event,) = update_links(faults, repaired, 60.0)
    assert event.event == "link-back"

    assert await collect_titles(inbox, dead, repaired) == [ALERT, RECOVERY]


async def test_unreadable_links_do_not_end_the_alert(inbox):
    assert await collect_titles(inbox, DEAD, build_reporting_cluster(links=())) == [ALERT]


async def test_removed_link_is_not_called_back(inbox):
    titles = await collect_titles(inbox, DEAD, build_reporting_cluster(links=(0,)))
    assert titles == [ALERT, "office: link 1 was removed"]


async def test_removed_node_brings_no_link_back(inbox):
    node = build_node(1, members=(1,), config_list=(Peer(node=1),), membership_for_s=900.0)
    alone = replace(HEALTHY, nodes=(node,), links=HEALTHY.links[:1])
    assert "office: link 1 was removed" in await collect_titles(inbox, DEAD, LOST, alone)


@pytest.mark.parametrize(
    ("ends_at", "is_named"),
    [("2099-01-01T15:43:10+00:00", True), ("1970-01-01T15:43:10+00:00", False), (None, False)],
)
async def test_recovery_names_ha_wait_only_if_it_is_ahead(inbox, tmp_path, ends_at, is_named):
    record_login_zone(tmp_path, "Asia/Tokyo")
    await collect_titles(inbox, LOST)
    (back,) = await inbox.run_with(replace(HEALTHY, migrate_not_before=ends_at), seconds=DUE_S)
    assert ("migrate" in back.body) == is_named
    assert ("With HA, migrate no VM before 00:43:10" in back.body) == is_named


async def test_recovery_keeps_the_rule_while_ha_is_stopped(inbox):
    await collect_titles(inbox, LOST)
    nodes = [replace(node, is_ha_stopped=True, membership_for_s=900.0) for node in HEALTHY.nodes]
    cluster = replace(HEALTHY, nodes=tuple(nodes), ha_guests="possible")
    (back,) = await inbox.run_with(cluster, seconds=DUE_S)
    assert "migrate no VM until" in back.body
