"""Tests that a running arbitrator applies changed cluster settings on SIGHUP."""

import signal

import pytest

from tests.support.servers.arbitrator_process import arbitrator_process

pytestmark = pytest.mark.slow


def handover_by_cluster(arbitrator):
    return {name: cluster["handover"] for name, cluster in arbitrator.clusters().items()}


def test_sighup_applies_per_cluster_settings(tmp_path):
    config = tmp_path / "thirdvote.toml"
    config.write_text('[clusters.web]\nhandover = "stock"\n')
    with (
        arbitrator_process(tmp_path, "--tls", "off", "--config", str(config)) as arbitrator,
        arbitrator.node() as web,
        arbitrator.node() as db,
    ):
        web.join(b"web", 1)
        db.join(b"db", 1)
        assert handover_by_cluster(arbitrator) == {"web": "stock", "db": "safe"}

        # The invalid timeout keeps the valid changes from being applied.
        config.write_text('handover = "fast"\nlate-answers = "off"\n[clusters.web]\ntimeout = 5\n')
        arbitrator.kill(signal.SIGHUP)
        line = arbitrator.wait_for_log("error", "reload")
        assert "clusters.\"web\".timeout is '5', but must be milliseconds" in line
        assert arbitrator.clusters()["db"]["handover"] == "safe"

        config.write_text(
            'handover = "fast"\nlate-answers = "off"\n[clusters.web]\ntimeout = 1000\n'
        )
        arbitrator.kill(signal.SIGHUP)
        line = arbitrator.wait_for_log("info", "reload")
        assert line.endswith("Changed: handover, late-answers, clusters")
        assert handover_by_cluster(arbitrator) == {"web": "fast", "db": "fast"}


def test_new_token_timeout_applies_at_once(tmp_path):
    config = tmp_path / "thirdvote.toml"
    config.write_text("")
    with (
        arbitrator_process(tmp_path, "--tls", "off", "--config", str(config)) as arbitrator,
        arbitrator.node() as node,
    ):
        node.join(b"web", 1)
        before_s = arbitrator.clusters()["web"]["bounds"]["handover_s"]
        token_s = 200

        config.write_text(f"[clusters.web]\ntoken = {token_s * 1_000}\n")
        arbitrator.kill(signal.SIGHUP)
        arbitrator.wait_for_log("info", "reload")

        after_s = arbitrator.clusters()["web"]["bounds"]["handover_s"]
        assert after_s >= before_s + token_s
