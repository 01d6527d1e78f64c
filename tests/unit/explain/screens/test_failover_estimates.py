"""Tests for the caveats that accompany an estimate of the failover time."""

from dataclasses import replace

from tests.support.samples.clusters import WAIT_FOR_ALL_CLUSTER, build_cluster, build_view
from thirdvote.api.shapes import ClusterTimes
from thirdvote.common.system.deployment import rewrite_settings_for_host
from thirdvote.explain.plan.risks import format_assumption
from thirdvote.explain.screens.failover_estimates import (
    describe_next_failure,
    describe_timeout_source,
)
from thirdvote.explain.screens.readiness import check_node_setup


def test_forecast_names_the_token_timeout_that_is_assumed():
    cluster = build_cluster()
    assumed = replace(cluster, bounds=replace(cluster.bounds, assumed_token_ms=3_000))
    assert format_assumption(assumed) == " with `token: 3000`"
    assert check_node_setup(assumed).needs_tuning


def test_known_token_timeout_needs_no_caveat():
    assert format_assumption(build_cluster()) == ""
    assert check_node_setup(build_cluster()).note == ""


REPORTED_TIMEOUTS = ClusterTimes(
    token_ms=3_000,
    timeout_ms=2_500,
    sync_timeout_ms=30_000,
    wait_for_all=False,
    told_on="2026-12-22",
)


def test_forecast_gives_date_of_reported_timeouts():
    cluster = build_cluster(times=REPORTED_TIMEOUTS)

    assert format_assumption(cluster) == ""
    assert check_node_setup(cluster).note == ""
    assert describe_timeout_source(cluster) == (
        "these times apply to the token timeout that the cluster reported on 2026-12-22: 3000 ms"
    )
    assert describe_timeout_source(build_cluster()) == ""


def test_forecast_warns_after_configuration_change():
    bounds = replace(build_cluster().bounds, assumed_token_ms=3_000)
    changed = build_cluster(times=replace(REPORTED_TIMEOUTS, outdated=True), bounds=bounds)

    assert format_assumption(changed) == " with a token timeout of 3000 ms"
    assert check_node_setup(changed).note.endswith(
        "corosync.conf was changed after the cluster reported its timeouts on 2026-12-22"
    )
    assert describe_timeout_source(changed) == ""


def test_setting_that_the_cluster_contradicts_is_named():
    advice = check_node_setup(
        build_cluster(times=replace(REPORTED_TIMEOUTS, contradicting_settings=("token = 10000",)))
    ).note
    assert "have `token = 10000`, but the cluster reported `token = 3000` on 2026-12-22" in advice


def test_advice_on_contradicted_setting_names_its_file(monkeypatch):
    """The advice is recognized by its wording, so a rewording could lose the file's name."""
    monkeypatch.setenv("container", "oci")
    timeouts = replace(REPORTED_TIMEOUTS, contradicting_settings=("token = 10000",))
    advice = rewrite_settings_for_host(check_node_setup(build_cluster(times=timeouts)).note)
    assert "from the file that `THIRDVOTE_CONFIG` names" in advice


def test_next_failure_names_what_prevents_failover():
    text = describe_next_failure(build_view(WAIT_FOR_ALL_CLUSTER))
    assert text == "if a node fails, `wait_for_all` can prevent failover"
