"""Tests that a cluster's stored timeout report survives an update, a restore and a rollback."""

import json

import pytest

from tests.compat.archives import export_source, unpack
from tests.compat.make_data import PASSPHRASE, TIMEOUT_REPORT, thirdvote
from tests.compat.releases import COMPAT_DIR, LAST_RELEASE, RELEASES_SINCE_0_10_12, release_cases
from tests.support.servers.arbitrator_process import arbitrator_process, ring
from tests.support.waiting import poll_until
from thirdvote.control_client import ControlClient

pytestmark = pytest.mark.slow

for_each_release = pytest.mark.parametrize("release", release_cases(RELEASES_SINCE_0_10_12))


def assert_report_intact(directory, new_name="pve1"):
    """Check that an arbitrator uses the report, and stores all of it when it rewrites the file."""
    with arbitrator_process(directory, "--tls", "on") as arbitrator, arbitrator.node() as node:
        node.join(b"office", 1)
        node.send_node_lists(ring(1, 1), configured=(1, 2), members=(1,))
        times = poll_until(arbitrator.clusters, "the node has joined")["office"]["times"]
        names = [{"node": 1, "name": new_name}]
        with ControlClient(arbitrator.control_path) as client:
            client.request({"command": "name-nodes", "cluster": "office", "names": names})

    assert (times["token_ms"], times["timeout_ms"]) == (4_000, 2_750)
    lines = (directory / "data" / "names.jsonl").read_text().splitlines()
    (line,) = (line for line in lines if json.loads(line).get("cluster") == "office")
    assert new_name in line
    assert json.loads(line)["times"] == TIMEOUT_REPORT | {"told_on": times["told_on"]}


@for_each_release
def test_report_survives_an_update(release, tmp_path):
    unpack((COMPAT_DIR / release / "data.tar.gz").read_bytes(), tmp_path)
    assert_report_intact(tmp_path)


@for_each_release
def test_report_survives_a_restore(release, tmp_path):
    (tmp_path / "passphrase").write_text(PASSPHRASE)
    options = ("--passphrase-file", tmp_path / "passphrase", "--data", tmp_path / "data")
    thirdvote("restore", COMPAT_DIR / release / "sealed.bin", *options)
    assert_report_intact(tmp_path)


def test_report_survives_a_rollback(tmp_path, monkeypatch):
    unpack((COMPAT_DIR / RELEASES_SINCE_0_10_12[-1] / "data.tar.gz").read_bytes(), tmp_path)
    assert_report_intact(tmp_path)

    monkeypatch.setenv("PYTHONPATH", str(export_source(LAST_RELEASE, tmp_path / "last")))
    assert_report_intact(tmp_path, new_name="rolled-back")


def test_rollback_keeps_a_raise_until_tune(tmp_path, monkeypatch):
    def run_arbitrator(*requests):
        with arbitrator_process(tmp_path, "--tls", "off") as arbitrator, arbitrator.node() as node:
            node.join(b"office", 1)
            node.send_node_lists(ring(1, 1), configured=(1, 2), members=(1,))
            poll_until(arbitrator.clusters, "the node has joined")
            with ControlClient(arbitrator.control_path) as client:
                for request in requests:
                    client.request({"cluster": "office", **request})
        entries = (tmp_path / "data" / "names.jsonl").read_text().splitlines()
        # The stored value includes the effect of `consensus`.
        return json.loads(entries[-1])["times"]["token"]

    tune = {"command": "tell-times", "times": TIMEOUT_REPORT}
    rename = {"command": "name-nodes", "names": [{"node": 1, "name": "pve1"}]}
    report = TIMEOUT_REPORT | {"node": 1, "ring": "1.1", "consensus": 4_800, "votes": 1}
    report |= {"expected_votes": 3, "links": [], "links_down": [], "watchdog": False, "files": {}}
    run_arbitrator(tune, {"command": "node-report", "report": report | {"consensus": 12_000}})

    with monkeypatch.context() as rollback:
        rollback.setenv("PYTHONPATH", str(export_source(LAST_RELEASE, tmp_path / "old")))
        assert run_arbitrator(rename) == 10_000
        run_arbitrator(tune)
    assert run_arbitrator({"command": "node-report", "report": report}) == 4_000
