"""Tests for the metrics, alert rules and Grafana queries, with a real Prometheus."""

from __future__ import annotations

import json
import shutil
import subprocess
import urllib.request
from contextlib import contextmanager
from urllib.parse import urlencode

import pytest

from tests.style.tree import ROOT
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S, arbitrator_process
from tests.support.waiting import poll_until
from thirdvote.dashboard.access.credentials import ensure_token

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        shutil.which("promtool") is None,
        reason="needs promtool and prometheus (apt-get install prometheus)",
    ),
]

RULES = ROOT / "packaging" / "prometheus"
GRAFANA_DASHBOARD = ROOT / "packaging" / "grafana" / "thirdvote.json"
GRAFANA_VARIABLES = {
    "$instance": ".*",
    "$cluster": ".*",
    "$__range": "1h",
    "$__rate_interval": "1m",
}


def test_alert_rules_pass_promtool_tests():
    promtool("check", "rules", "thirdvote.rules.yaml")
    promtool("test", "rules", "thirdvote.rules.test.yaml")


def test_prometheus_accepts_metrics_rules_and_queries(tmp_path):
    port = free_port()
    address = f"127.0.0.1:{port}"
    with (
        arbitrator_process(tmp_path, "--dashboard", address, "--tls", "off") as arbitrator,
        arbitrator.node() as node,
    ):
        arbitrator.wait_for_log("dashboard: ", address)
        node.join(b"web", 1)
        token = ensure_token(arbitrator.data)

        metrics = http_get(f"http://{address}/metrics", {"Authorization": f"Bearer {token}"})
        promtool("check", "metrics", text=metrics)

        with run_prometheus(tmp_path, port, token) as server:
            poll_until(lambda: has_scraped(server), "Prometheus has the metrics", interval_s=0.1)
            for query in grafana_queries():
                assert run_query(server, query)["resultType"] == "vector", query

            response = json.loads(http_get(f"{server}/api/v1/rules"))
            first_group = response["data"]["groups"][0]
            # A rule's health is unknown until its first evaluation.
            assert {rule["health"] for rule in first_group["rules"]} <= {"ok", "unknown"}


def promtool(*arguments, text=None):
    """Run promtool with `text` as its input, and check that it succeeds without warnings."""
    result = subprocess.run(
        ["promtool", *arguments],
        cwd=RULES,
        input=text,
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_S,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert result.stderr.strip() == ""


@contextmanager
def run_prometheus(directory, target_port, token):
    """Run a Prometheus that scrapes the arbitrator, and yield its URL."""
    job = {
        "job_name": "thirdvote",
        "authorization": {"credentials": token},
        "static_configs": [{"targets": [f"127.0.0.1:{target_port}"]}],
    }
    settings = {
        "global": {"scrape_interval": "1s"},
        "rule_files": [str(RULES / "thirdvote.rules.yaml")],
        "scrape_configs": [job],
    }
    # JSON is also valid YAML.
    (directory / "prometheus.json").write_text(json.dumps(settings))
    address = f"127.0.0.1:{free_port()}"
    options = [
        f"--config.file={directory / 'prometheus.json'}",
        f"--storage.tsdb.path={directory / 'tsdb'}",
        f"--web.listen-address={address}",
    ]
    with (
        (directory / "prometheus.log").open("wb") as log,
        subprocess.Popen(["prometheus", *options], stdout=log, stderr=log) as process,
    ):
        try:
            yield f"http://{address}"
        finally:
            process.kill()


def grafana_queries():
    """Yield the query of every target of every panel, with the variables filled in."""
    dashboard = json.loads(GRAFANA_DASHBOARD.read_text(encoding="utf-8"))
    for panel in dashboard["panels"]:
        for target in panel["targets"]:
            query = target["expr"]
            for name, value in GRAFANA_VARIABLES.items():
                query = query.replace(name, value)
            yield query


def has_scraped(server):
    try:
        data = run_query(server, 'thirdvote_node_connected{cluster="web"} == 1')
    except OSError:
        # Prometheus is still starting.
        return False
    return bool(data["result"])


def run_query(server, query):
    parameters = urlencode({"query": query})
    response = http_get(f"{server}/api/v1/query?{parameters}")
    return json.loads(response)["data"]


def http_get(url, headers=None):
    request = urllib.request.Request(url, headers=headers or {})
    with urllib.request.urlopen(request, timeout=WAIT_TIMEOUT_S) as response:
        return response.read().decode()
