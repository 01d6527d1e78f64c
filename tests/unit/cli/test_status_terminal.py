"""Tests for what `thirdvote status` shows on a terminal."""

from dataclasses import replace

import pytest

from tests.support import cli_fixtures
from tests.support.samples.clusters import (
    BOOT_GUARD_TIMEOUTS,
    LAST_QUORATE_HOLDER,
    build_cluster,
    build_degraded_cluster,
    build_stale_waiting_cluster,
)
from thirdvote.api.shapes import NodeName
from thirdvote.core.model.cluster import KnownNode

MAX_HEALTHY_WORDS = 40

NAMES = tuple(NodeName(node=node, name=f"pve{node}", source="cluster") for node in (1, 2))
TUNED = build_cluster(name="homelab", names=NAMES, ha_guests="possible", times=BOOT_GUARD_TIMEOUTS)
WITHOUT_ADVICE = replace(TUNED, bounds=replace(TUNED.bounds, advice=""))
AFTER_PVECM = replace(TUNED, times=None, bounds=replace(TUNED.bounds, assumed_token_ms=3_000))

show = cli_fixtures.status_on_terminal


@pytest.mark.parametrize("cluster", [TUNED, AFTER_PVECM], ids=["tuned", "after pvecm"])
@pytest.mark.parametrize("terminal", [{}, {"encoding": "ascii"}, {"columns": 30}], ids=str)
def test_healthy_cluster_is_named_in_few_words(show, cluster, terminal):
    screen = show([cluster], **terminal)

    assert screen.startswith("homelab: both nodes are online\n")
    assert ("● pve1 ━━━ ● pve2" if not terminal else "members: pve1 and pve2") in screen
    assert len(screen.split()) <= MAX_HEALTHY_WORDS


@pytest.mark.parametrize(
    ("cluster", "ending"),
    [
        (WITHOUT_ADVICE, "docker exec -it thirdvote thirdvote dashboard --data /data"),
        (TUNED, "advice"),
        (AFTER_PVECM, "advice"),
    ],
    ids=["tuned", "with advice", "after pvecm"],
)
def test_container_needs_few_words_too(show, monkeypatch, cluster, ending):
    program = "docker exec -it thirdvote thirdvote"
    monkeypatch.setattr("thirdvote.cli.main.format_program_name", lambda: program)

    screen = show([cluster], "--data", "/data", uptime_s=400 * 86_400 + 7_200)

    assert screen.endswith(f"{ending}\n")
    assert len(screen.split()) <= MAX_HEALTHY_WORDS


def test_advice_and_details_need_verbose(show):
    brief = show([AFTER_PVECM])
    verbose = show([AFTER_PVECM], "--verbose")

    assert "the node setup may be incomplete" in brief
    assert "Add --verbose for advice" in brief
    for text in ("crashes its HA guests", "\nprocess ", "\nledger ", "\nhandover "):
        assert text in verbose
        assert text not in brief


@pytest.mark.slow
def test_healthy_clusters_are_counted_after_problems(show):
    clusters = [replace(TUNED, name=f"site{number}") for number in range(48)]
    clusters += [build_degraded_cluster(name=name, names=NAMES) for name in ("attic", "cellar")]

    lines = show(clusters).splitlines()

    assert [line for line in lines if line[:1].strip()][:-1] == [
        "attic: pve2 is offline; pve1 keeps running [warning]",
        "cellar: pve2 is offline; pve1 keeps running [warning]",
        "48 clusters are healthy: site0, site1, site2, site3 and 44 more",
    ]
    assert any(line.startswith("  what to do:") for line in lines)


@pytest.mark.parametrize("build", [build_cluster, build_degraded_cluster])
@pytest.mark.parametrize("count", [1, 2])
def test_control_characters_are_escaped(show, build, count):
    screen = show([build(name="home\x1b[2J\alab")] * count)
    assert "lab" in screen
    assert screen.replace("\n", "").isprintable()


def test_planned_absence_says_to_keep_the_arbitrator_on(show):
    off = KnownNode(node=2, stopped_cleanly=True)
    cluster = build_degraded_cluster(names=NAMES, may_be_off=(2,), unconnected=(off,))
    assert "as planned. Keep the arbitrator running" in show([cluster])


@pytest.mark.parametrize("times", [BOOT_GUARD_TIMEOUTS, None], ids=["tuned", "after pvecm"])
def test_wait_has_the_reason_of_the_arbitrator(show, times):
    reason = "may have a newer configuration (pve2 was back too briefly to count as up to date)"
    holder = replace(LAST_QUORATE_HOLDER, because=reason)
    cluster = replace(build_stale_waiting_cluster(names=NAMES, times=times), holders=(holder,))

    screen = " ".join(show([cluster]).lower().split())

    assert f"no guest can start without pve1, which {reason}" in screen
