"""Tests for how `join` and `tune` refuse a cluster, or warn of the risks in its outlook."""

import pytest

from tests.support.fakes.enrolment import FakeEnrolment
from tests.support.fakes.node_hosts import create_fake_cluster, create_fake_proxmox_cluster
from tests.support.samples.corosync_confs import PROXMOX
from tests.support.setup_jobs import create_joined_cluster, make_join_job, make_tune_job
from thirdvote.core.portable.quorum_device import Dependency
from thirdvote.errors import UserError
from thirdvote.node_setup.conf import conf_edit
from thirdvote.node_setup.conf.cluster import DeviceChoice, choose_device, parse_cluster
from thirdvote.node_setup.enrol import authenticated_requests
from thirdvote.node_setup.failover import dependencies

# With two votes for each node, the setup chooses lms.
LMS_CONF = PROXMOX.replace("quorum_votes: 1", "quorum_votes: 2")

FATAL_OPTIONS = [
    pytest.param(PROXMOX, "runtime.config.totem.token", 20_000, id="token"),
    pytest.param(PROXMOX, "runtime.config.totem.consensus", 24_000, id="consensus"),
    pytest.param(LMS_CONF, "quorum.wait_for_all", 1, id="wait_for_all"),
]


def create_fake_cluster_with(tmp_path, text, key, value):
    """Return a cluster whose second node runs with this option, and the option's quoted name."""
    fake_cluster = create_fake_proxmox_cluster(tmp_path, text)
    fake_cluster.hosts[1].run("corosync-cmapctl", "-s", key, "u32", str(value))
    return fake_cluster, f"`{key.rpartition('.')[2]}`"


@pytest.mark.parametrize(("text", "key", "value"), FATAL_OPTIONS)
def test_join_needs_force(tmp_path, text, key, value):
    fake_cluster, option = create_fake_cluster_with(tmp_path, text, key, value)

    with pytest.raises(UserError, match=option) as raised:
        make_join_job(fake_cluster).prepare()
    assert raised.value.hint.endswith("add --force")
    assert "`tune`" not in raised.value.hint

    job = make_join_job(fake_cluster, force=True)
    job.prepare()
    assert option in job.plan.done_message()


@pytest.mark.parametrize(("text", "key", "value"), FATAL_OPTIONS)
@pytest.mark.sample("token")
def test_tune_only_warns(tmp_path, text, key, value):
    text = conf_edit.with_device(text, "10.0.0.9", choose_device(parse_cluster(text), forced=False))
    fake_cluster, option = create_fake_cluster_with(tmp_path, text, key, value)
    for host in fake_cluster.hosts:
        (host.root / "running").touch()
    output = []
    job = make_tune_job(fake_cluster, output)

    job.prepare()

    assert any(line.startswith("warning: ") and option in line for line in output)
    assert option in job.plan.done_message()


@pytest.mark.parametrize(
    ("dependency", "ending"),
    [
        (Dependency("arbitrator", 2), ", but the arbitrator runs on pve2. If that node fails"),
        (Dependency("router"), ", but the nodes reach the arbitrator through a guest"),
        (Dependency("name-server"), ", and survives the loss of either node"),
    ],
)
def test_dependency_needs_no_force(tmp_path, monkeypatch, dependency, ending):
    monkeypatch.setattr(dependencies, "find_dependencies", lambda *_: (dependency,))
    output = []
    job = make_join_job(create_fake_proxmox_cluster(tmp_path, PROXMOX), output)

    job.prepare()

    assert sum(dependency.remedy in line for line in output) == 1
    assert ending in job.plan.done_message()


@pytest.mark.parametrize("task", ["join", "tune"])
@pytest.mark.sample("tune")
def test_last_line_has_the_arbitrators_risk(tmp_path, monkeypatch, task):
    risk = {"summary": "it is slow", "text": "it is\x1b slow", "remedy": "wait"}
    outlook = authenticated_requests.parse_outlook({"risks": [risk]})
    monkeypatch.setattr(FakeEnrolment, "send_timeout_report", lambda *_: outlook)
    monkeypatch.setattr(authenticated_requests, "read_credentials", lambda hosts: b"")
    monkeypatch.setattr(authenticated_requests, "send_timeout_report", lambda *_: ([], outlook))
    output = []
    if task == "join":
        job = make_join_job(create_fake_cluster(tmp_path, PROXMOX), output)
    else:
        job = make_tune_job(create_joined_cluster(tmp_path), output, timeout_ms=10_000)

    job.prepare()
    job.run()

    assert "warning: it is? slow: wait" in output
    assert job.plan.done_message().endswith(", but it is slow (see the warning)")


def test_replacing_a_2nodelms_device_needs_force_too(tmp_path):
    device = DeviceChoice("2nodelms", 1, writes_votes=True, warning=None)
    text = conf_edit.with_device(PROXMOX, "192.0.2.77", device)
    fake_cluster, option = create_fake_cluster_with(tmp_path, text, "quorum.wait_for_all", 1)

    with pytest.raises(UserError, match=option):
        make_join_job(fake_cluster, replace_device=True).prepare()


@pytest.mark.slow
def test_reworded_risk_is_not_repeated(tmp_path, monkeypatch):
    risk = {"id": "long-token", "summary": "it is slow", "text": "it is slow", "remedy": "wait"}
    outlook = authenticated_requests.parse_outlook({"risks": [risk]})
    monkeypatch.setattr(FakeEnrolment, "send_timeout_report", lambda *_: outlook)
    fake_cluster, _ = create_fake_cluster_with(
        tmp_path, PROXMOX, "runtime.config.totem.token", 20_000
    )
    output: list[str] = []
    job = make_join_job(fake_cluster, output, force=True)

    job.prepare()
    job.run()

    assert sum("`token` makes failover too slow" in line for line in output) == 1
    assert "warning: it is slow: wait" not in output
