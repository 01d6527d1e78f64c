"""Run `join`, `remove` and `tune` on fake cluster nodes, and inspect the result."""

import re

from tests.support.fakes.enrolment import FakeEnrolment
from tests.support.fakes.node_hosts import SetupJob, create_fake_cluster
from tests.support.samples.corosync_confs import PROXMOX
from thirdvote.node_setup.conf import cluster, conf_edit
from thirdvote.node_setup.conf.cluster import choose_device, parse_cluster
from thirdvote.node_setup.nodes import certificates
from thirdvote.node_setup.nodes.journal import BACKUP_SUFFIX, REPLACED_SUFFIX
from thirdvote.node_setup.tasks import join, remove, tune
from thirdvote.node_setup.tasks.join_common import JoinOptions

ARBITRATOR_HOST = "10.0.0.9"

BACKUP_PATTERN = re.compile(f"{BACKUP_SUFFIX}|{REPLACED_SUFFIX}/")

# A cluster after `pvecm qdevice setup`, with the default timeout.
JOINED_CONF = conf_edit.with_device(
    PROXMOX, "10.0.0.9", choose_device(parse_cluster(PROXMOX), forced=False)
)


def make_join_job(fake_cluster, output=None, enrolment=None, **options):
    """Return a join job that appends the lines it prints to `output`."""
    report = (output if output is not None else []).append
    join_options = JoinOptions(options.pop("host", ARBITRATOR_HOST), **options)
    return SetupJob(
        join.plan, fake_cluster.running_cluster, report, enrolment or FakeEnrolment(), join_options
    )


def run_join(fake_cluster, **options):
    """Prepare and run a join, and return the lines that it printed."""
    output = []
    setup_job = make_join_job(fake_cluster, output, **options)
    setup_job.prepare()
    setup_job.run()
    return output


def read_node_states(fake_cluster):
    """Return each node's files and daemon state, ignoring backups and `config_version`."""
    return [
        (
            {
                path: re.sub(r"config_version: \d+", "", text)
                for path, text in host.files.items()
                if not BACKUP_PATTERN.search(path)
            },
            host.is_qdevice_running,
            host.is_enabled,
        )
        for host in fake_cluster.hosts
    ]


def create_joined_cluster(directory, text=PROXMOX, count=2):
    """Return a fake cluster in the state after `join`."""
    directory.mkdir(exist_ok=True)
    choice = cluster.choose_device(cluster.parse_cluster(text), forced=True)
    fake_cluster = create_fake_cluster(
        directory, conf_edit.with_device(text, "10.0.0.9", choice), count
    )
    for host in fake_cluster.hosts:
        certificates.create_database(host, "authority\n")
        (host.root / "running").touch()
        (host.root / "enabled").touch()
    return fake_cluster


def make_remove_job(fake_cluster, output=None, purge=False):
    """Return a remove job that appends the lines it prints to `output`."""
    report = (output if output is not None else []).append
    return SetupJob(remove.plan, fake_cluster.running_cluster, report, purge, 5443)


def make_tune_job(fake_cluster, output, timeout_ms=None):
    """Return a tune job that appends the lines it prints to `output`."""
    return SetupJob(tune.plan, fake_cluster.running_cluster, output.append, timeout_ms)


def run_tune(fake_cluster, timeout_ms=None):
    """Prepare and run a tune job, and return the lines that it printed."""
    output = []
    setup_job = make_tune_job(fake_cluster, output, timeout_ms)
    setup_job.prepare()
    setup_job.run()
    return output


def count_restarts(host):
    """Return how often corosync-qdevice was restarted on a fake host."""
    path = host.root / "systemctl"
    return path.read_text().count("restart corosync-qdevice") if path.exists() else 0
