"""Tests that the switch *may be off* survives an upgrade or a restore."""

import subprocess
import sys

import pytest

from tests.compat.archives import export_source, unpack
from tests.compat.releases import COMPAT_DIR, LAST_RELEASE, RELEASES_SINCE_0_6, release_cases
from tests.support.servers.arbitrator_process import arbitrator_process, ring
from thirdvote.control_client import ControlClient

pytestmark = pytest.mark.slow


def request(arbitrator, command, **fields):
    with ControlClient(arbitrator.control_path) as client:
        return client.request({"command": command, "cluster": "office", **fields})


@pytest.fixture
def directory(tmp_path):
    """The directory of a stopped arbitrator, in whose cluster node 2 is named and may be off."""
    with arbitrator_process(tmp_path / "a") as arbitrator, arbitrator.node() as node:
        node.join(b"office", 1, arbitrator.client_context("office"))
        node.send_node_lists(ring(1, 1), configured=(1, 2), members=(1,))
        request(arbitrator, "name-nodes", names=[{"node": 2, "name": "pve2"}])
        request(arbitrator, "may-be-off", node=2, for_s=50_400)
    return tmp_path / "a"


def test_switch_survives_backup_and_restore(directory, tmp_path):
    (tmp_path / "b").mkdir()
    for command, data in (("backup", directory / "data"), ("restore", tmp_path / "b" / "data")):
        arguments = [command, tmp_path / "backup.tar.gz", "--data", data]
        subprocess.run([sys.executable, "-m", "thirdvote", *arguments], check=True)

    with arbitrator_process(tmp_path / "b") as arbitrator:
        (offline,) = request(arbitrator, "snapshot")["snapshot"]["absent"]
    assert offline["may_be_off"] == [2]
    assert offline["off_limits"] == [{"node": 2, "for_s": 50_400, "exceeded": False}]


@pytest.mark.parametrize("release", release_cases(RELEASES_SINCE_0_6))
def test_switch_survives_upgrade(release, tmp_path):
    unpack((COMPAT_DIR / release / "data.tar.gz").read_bytes(), tmp_path)
    with arbitrator_process(tmp_path) as arbitrator:
        clusters = request(arbitrator, "snapshot")["snapshot"]["absent"]
    (office,) = (cluster for cluster in clusters if cluster["name"] == "office")
    assert office["may_be_off"] == [2]
    assert office["off_limits"] == []


def test_switch_with_a_limit_survives_rollback(directory, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(export_source(LAST_RELEASE, tmp_path / "last")))
    with arbitrator_process(directory) as arbitrator:
        (offline,) = request(arbitrator, "snapshot")["snapshot"]["absent"]
    assert offline["may_be_off"] == [2]
    assert offline["off_limits"] == [{"node": 2, "for_s": 50_400, "exceeded": False}]
    assert offline["names"][0]["name"] == "pve2"
