"""Tests for what the timeout report says about a cluster without HA's list of resources."""

import pytest

from tests.support.fakes.node_hosts import create_fake_cluster
from tests.support.samples.corosync_confs import PROXMOX
from thirdvote.node_setup.failover.timeout_report import HA_RESOURCES_PATH, collect_timeouts
from thirdvote.node_setup.nodes.running_cluster import PROXMOX_CONF_PATH

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path):
    """A Proxmox VE cluster that has never had an HA resource."""
    cluster = create_fake_cluster(tmp_path, PROXMOX)
    for host in cluster.hosts:
        host.path(HA_RESOURCES_PATH).parent.mkdir(parents=True)
        host.path(PROXMOX_CONF_PATH).write_text(PROXMOX)
    return cluster


def test_cluster_that_never_had_ha_is_without_it(cluster):
    assert collect_timeouts(cluster.running_cluster).has_ha is False


def test_unreadable_resources_prove_nothing(cluster):
    cluster.hosts[0].path(HA_RESOURCES_PATH).symlink_to("unreadable")
    assert collect_timeouts(cluster.running_cluster).has_ha is None


def test_missing_ha_directory_proves_nothing(cluster):
    cluster.hosts[0].path(HA_RESOURCES_PATH).parent.rmdir()
    assert collect_timeouts(cluster.running_cluster).has_ha is None


def test_leftover_in_unmounted_etc_pve_proves_nothing(cluster):
    running_cluster = cluster.running_cluster
    cluster.hosts[0].path(PROXMOX_CONF_PATH).unlink()
    assert collect_timeouts(running_cluster).has_ha is None
