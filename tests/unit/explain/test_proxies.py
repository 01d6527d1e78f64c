"""Tests for the advice given when nodes reach the arbitrator through a proxy or NAT."""

from dataclasses import replace

import pytest

from tests.support.samples.clusters import (
    WAIT_FOR_ALL_CLUSTER,
    build_cluster,
    build_node,
    build_proxied_cluster,
)
from thirdvote.core.portable.bootstrap_command import TUNE_HINT
from thirdvote.explain.plan.risks import advise_on_proxy
from thirdvote.node_setup.enrol.https_request import MAX_TEXT_LENGTH


def test_advice_gives_failover_time_and_fix():
    advice = advise_on_proxy(build_proxied_cluster())
    assert "up to 16.2 s" in advice
    assert "`network_mode: host`" in advice
    assert "`Network=host`" in advice
    assert len(advice) < MAX_TEXT_LENGTH, "a node would truncate the text"


def test_wait_for_all_drops_the_time_but_not_the_overlap():
    cluster = replace(WAIT_FOR_ALL_CLUSTER, nodes=build_proxied_cluster().nodes)
    risk = advise_on_proxy(cluster)
    assert "both sides can have quorum" in risk
    assert "failover takes" not in risk
    assert advise_on_proxy(replace(cluster, times=None)) == ""


def test_advice_suggests_tune_if_nothing_was_reported():
    advice = advise_on_proxy(build_proxied_cluster(direct=None))
    assert "the nodes connect through a proxy or NAT" in advice
    assert TUNE_HINT in advice
    assert len(advice) < MAX_TEXT_LENGTH, "a node would truncate the text"


@pytest.mark.parametrize(
    "cluster",
    [
        build_cluster(),
        build_cluster(build_node(1, through_proxy=True), build_node(2)),
        build_proxied_cluster(handover="fast"),
    ],
    ids=["no proxy", "the arbitrator runs on a node", "fast handover"],
)
def test_no_advice_when_proxy_has_no_cost(cluster):
    assert advise_on_proxy(cluster) == ""
    assert advise_on_proxy(cluster) == ""
