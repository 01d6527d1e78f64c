"""Tests for recovering from different corosync.conf versions after a power cut.

`tests/e2e/test_pasted_script.py` restarts real nodes.
"""

import subprocess
import sys

import pytest

from tests.support.fakes.node_hosts import create_fake_cluster
from tests.support.rights import needs_own_network
from tests.support.samples.corosync_confs import SUSE
from thirdvote.node_setup.conf import cluster, conf_edit
from thirdvote.node_setup.execution.steps import InterruptFlag
from thirdvote.node_setup.nodes.journal import (
    BACKUP_SUFFIX,
    JournalEntry,
    read_conf_file,
    write_entry,
)
from thirdvote.node_setup.nodes.running_cluster import CONF_PATH
from thirdvote.node_setup.tasks import recover

JOINED = conf_edit.with_device(
    SUSE, "10.0.0.9", cluster.choose_device(cluster.parse_cluster(SUSE), forced=False)
)
# The join raised config_version to 4, and undoing it raised it again.
UNDONE = SUSE.replace("config_version: 3", "config_version: 5")


def with_local_settings(text):
    return text + "logging {\n    debug: on\n}\n"


def leave_unfinished_join(host, conf, backup=None):
    """Put `host` in the state in which a power cut during `join` leaves it."""
    write_entry(host, JournalEntry("join"))
    host.path(CONF_PATH).write_text(conf)
    if backup is not None:
        host.path(f"{CONF_PATH}{BACKUP_SUFFIX}").write_text(backup)


def read_conf(host):
    return read_conf_file(host, CONF_PATH, source_path=CONF_PATH)


def test_node_that_missed_the_join_gets_the_device(tmp_path):
    newest, outdated = create_fake_cluster(tmp_path, SUSE).hosts
    leave_unfinished_join(newest, JOINED, backup=SUSE)
    leave_unfinished_join(outdated, with_local_settings(SUSE))

    recover._update_conf(outdated, read_conf(newest).text)

    assert outdated.conf == JOINED
    assert read_conf(outdated).get_base_text(keep_edit=False) == with_local_settings(SUSE)


def test_node_that_missed_the_undo_loses_the_device(tmp_path):
    newest, outdated = create_fake_cluster(tmp_path, SUSE).hosts
    leave_unfinished_join(newest, UNDONE)
    leave_unfinished_join(outdated, with_local_settings(JOINED), backup=with_local_settings(SUSE))

    recover._update_conf(outdated, read_conf(newest).text)

    assert outdated.conf == UNDONE
    assert read_conf(outdated).get_base_text(keep_edit=False) == with_local_settings(SUSE)


def test_user_is_asked_to_copy_conf_without_ssh(tmp_path):
    """Otherwise Corosync would exit on that node again."""
    fake_cluster = create_fake_cluster(tmp_path, SUSE)
    first = fake_cluster.hosts[0]
    output = []
    prompts = []
    write_entry(first, JournalEntry("join"))
    first.failing_commands = {"corosync-quorumtool"}
    other = cluster.parse_cluster(SUSE).nodes[1]
    instruct_step, start_step, _ = recover.plan_recovery(
        [first], [other], output.append, prompts.append, InterruptFlag()
    )
    instruct_step.do()

    assert output == [
        f"copy {CONF_PATH} from n1 to {other.label}, then run there, as root: "
        "systemctl restart corosync"
    ]
    assert prompts == [f"press Enter when this is done on {other.label}: "]
    assert start_step.description == "n1: start corosync"


@pytest.mark.slow
@needs_own_network
def test_is_local_address_ignores_nonlocal_bind():
    """keepalived needs net.ipv4.ip_nonlocal_bind. The host is 10.0.0.1, its neighbour 10.0.0.2."""
    code = (
        "from thirdvote.node_setup.tasks import recover; print(*map(recover.is_local_address, "
        "'10.0.0.1 10.0.0.2 10.1.0.1 127.0.0.1'.split()))"
    )
    network = """
        ip link set lo up; ip link add lan type veth peer name other
        ip address add 10.0.0.1/24 dev lan; ip link set lan up; ip link set other up
        echo 1 > /proc/sys/net/ipv4/ip_nonlocal_bind; exec "$@"
    """
    command = ["unshare", "--net", "sh", "-c", network, "sh", sys.executable, "-c", code]

    result = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)

    assert result.stdout == "True False False True\n"
