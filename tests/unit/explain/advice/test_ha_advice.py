"""`ha-guests = "off"` ends the wait for stale nodes, but not the advice about HA."""

from dataclasses import replace

import pytest

from tests.support.samples.clusters import (
    BOOT_GUARD_TIMEOUTS,
    LONG_TOKEN_CLUSTER,
    build_checked_cluster,
    build_cluster,
    build_degraded_cluster,
    build_node,
    build_split_cluster,
)
from thirdvote.api.shapes import Absent
from thirdvote.explain.health.cluster_health import assess_cluster, assess_offline_cluster
from thirdvote.explain.plan.risks import assess_outlook
from thirdvote.explain.rules.migration_rule import BEFORE_RETURN_TEXT

RULE_ON = {"ha_guests": "possible", "times": BOOT_GUARD_TIMEOUTS}
RULE_OFF = {"ha_guests": "none", "times": BOOT_GUARD_TIMEOUTS}


@pytest.mark.parametrize(
    "cluster",
    [build_degraded_cluster(), build_degraded_cluster(stopped=(2,)), build_cluster(build_node(1))],
    ids=["failed", "shut down", "not connected"],
)
def test_steps_for_a_node_do_not_depend_on_the_rule(cluster):
    expected = assess_cluster(replace(cluster, **RULE_ON)).steps
    assert assess_cluster(replace(cluster, **RULE_OFF)).steps == expected


def test_split_without_the_rule_allows_a_takeover():
    first, *later = assess_cluster(build_split_cluster(**RULE_ON)).steps
    assert "cannot take over automatically" in first.text

    steps = assess_cluster(build_split_cluster(**RULE_OFF)).steps

    assert steps == (replace(first, text=""), *later)


def test_checked_guests_prove_ha_without_a_setup_report():
    guests = build_checked_cluster("vm:100=ok").guests
    assert "ha-manager" in assess_cluster(build_degraded_cluster(guests=guests)).to_do


@pytest.mark.parametrize(
    ("ha_guests", "is_without_ha", "warns"),
    [("none", False, True), ("none", True, False), ("possible", True, True)],
)
def test_long_token_is_a_risk_unless_ha_is_ruled_out(ha_guests, is_without_ha, warns):
    cluster = replace(LONG_TOKEN_CLUSTER, ha_guests=ha_guests, is_without_ha=is_without_ha)
    summaries = [risk.summary for risk in assess_outlook(cluster).risks]
    assert ("HA can fence a surviving node, because `token` is too high" in summaries) is warns


@pytest.mark.parametrize("stopped", [False, True])
@pytest.mark.parametrize(
    ("proxmox", "is_without_ha", "has_rule"),
    [(True, False, True), (True, True, False), (False, False, False)],
)
def test_offline_cluster_keeps_the_migration_rule(stopped, proxmox, is_without_ha, has_rule):
    cluster = Absent(
        name="office", nodes=(1, 2), stopped=stopped, proxmox=proxmox, is_without_ha=is_without_ha
    )
    texts = [step.text for step in assess_offline_cluster(cluster).steps]
    assert (BEFORE_RETURN_TEXT in texts) is has_rule
