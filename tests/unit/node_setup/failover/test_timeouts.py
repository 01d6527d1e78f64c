"""Tests for the timeouts that `join` and `tune` choose, and their warnings about watchdogs.

SBD resets a node that is without quorum for longer than its watchdog timeout. The fake cluster has
the hosts n1 and n2, and `JOINED_CONF` is a corosync.conf with the default device timeouts.
"""

import re
from functools import partial
from math import ceil
from unittest.mock import Mock

import pytest

from tests.support.fakes.node_hosts import create_fake_cluster, create_fake_proxmox_cluster
from tests.support.samples.corosync_confs import PROXMOX, with_nodes
from tests.support.setup_jobs import (
    JOINED_CONF,
    count_restarts,
    create_joined_cluster,
    make_join_job,
    make_tune_job,
    run_join,
    run_tune,
)
from thirdvote.core.portable.outlook import NO_RISKS
from thirdvote.core.voting.failover_bounds import estimate_failover_s
from thirdvote.core.voting.timing import MAX_DETECTION_TOKENS
from thirdvote.errors import UserError
from thirdvote.node_setup.conf.cluster import parse_cluster
from thirdvote.node_setup.conf.corosync_conf import ConfigDocument
from thirdvote.node_setup.enrol import authenticated_requests
from thirdvote.node_setup.failover.timeouts import (
    HEURISTICS_MODE_KEY,
    longest_wait_after_multi_loss_ms,
    longest_wait_ms,
)

# Twenty connection times of 150 ms, in nanoseconds.
SLOW_ROUND_TRIPS = "150000000\n" * 20


def device_timeouts(text):
    """Return `(timeout, sync_timeout)` from a corosync.conf, in milliseconds."""
    device = parse_cluster(text).device
    assert device is not None
    return device.timeout_ms, device.sync_timeout_ms


def planned_timeouts(fake_cluster):
    """Return the timeouts that `join` chooses before it changes anything."""
    diff = make_join_job(fake_cluster, []).prepare()
    return sorted(re.findall(r"\+ +(\w*timeout): (\d+)", "\n".join(diff)), reverse=True)


def with_devices_running(fake_cluster):
    for host in fake_cluster.hosts:
        (host.root / "running").touch()
        host.install_report()
    return fake_cluster


def set_token(host, token_ms):
    host.run("corosync-cmapctl", "-s", "runtime.config.totem.token", "u32", str(token_ms))


@pytest.fixture
def fake_cluster(tmp_path):
    return create_fake_cluster(tmp_path, PROXMOX)


@pytest.fixture
def connected(tmp_path):
    """Return two nodes whose device has Corosync's default timeouts."""
    return with_devices_running(create_fake_cluster(tmp_path, JOINED_CONF))


def create_cluster_with_sbd(directory, timeout_ms=2500, token_ms=3000, sbd_config="", nodes=2):
    """Return connected nodes whose sync_timeout was lowered to SBD's 5 s."""
    timeouts = f"    timeout: {timeout_ms}\n    sync_timeout: 5000\n"
    text = with_nodes(JOINED_CONF, nodes).replace("model: net\n", f"model: net\n{timeouts}")
    fake_cluster = with_devices_running(create_fake_cluster(directory, text, nodes))
    for host in fake_cluster.hosts:
        host.start_sbd(watchdog_s=5, extra_config=sbd_config)
        set_token(host, token_ms)
    return fake_cluster


def set_round_trips(fake_cluster, round_trips):
    (fake_cluster.hosts[1].root / "connections").write_text(round_trips)


def tune_and_read_timeout(fake_cluster, timeout_ms=None):
    run_tune(fake_cluster, timeout_ms)
    return device_timeouts(fake_cluster.loaded_conf)[0]


@pytest.mark.parametrize("chosen_ms", [1250, 5000, 10_000])
@pytest.mark.sample("5000")
def test_timeout_chosen_in_the_setup_stays(fake_cluster, chosen_ms):
    run_join(fake_cluster, timeout_ms=chosen_ms)
    run_join(fake_cluster, replace_device=True)

    assert f"stays at {chosen_ms} ms" in run_tune(fake_cluster)[0]
    assert device_timeouts(fake_cluster.loaded_conf)[0] == chosen_ms
    assert tune_and_read_timeout(fake_cluster, 2500) == 2500
    assert tune_and_read_timeout(fake_cluster) == 2500


@pytest.mark.parametrize("run", [run_tune, run_join], ids=["tune", "second join"])
@pytest.mark.slow
def test_chosen_default_is_recorded_without_a_restart(fake_cluster, run):
    set_round_trips(fake_cluster, "")
    run_join(fake_cluster)
    assert device_timeouts(fake_cluster.loaded_conf) == (None, None)
    set_round_trips(fake_cluster, "1000000\n" * 20)
    restarts = [count_restarts(host) for host in fake_cluster.hosts]

    run(fake_cluster, timeout_ms=10_000)
    recorded = fake_cluster.loaded_conf
    run(fake_cluster, timeout_ms=10_000)

    assert tune_and_read_timeout(fake_cluster) == 10_000
    assert [host.conf for host in fake_cluster.hosts] == [recorded] * 2
    assert [count_restarts(host) for host in fake_cluster.hosts] == restarts


@pytest.mark.parametrize(
    ("lines", "expected_ms"),
    [
        ("timeout: 6000", 6000),
        ("# thirdvote calculated 4000 ms, and may change it\n    timeout: 6000", 6000),
        ("timeout: 1250", 2500),
    ],
    ids=["by hand", "edited", "from an old version"],
)
@pytest.mark.sample("edited")
def test_timeout_of_unknown_origin_is_never_shortened(tmp_path, lines, expected_ms):
    text = JOINED_CONF.replace("model: net\n", f"model: net\n    {lines}\n")
    fake_cluster = with_devices_running(create_fake_cluster(tmp_path, text))

    first_line, *_ = run_tune(fake_cluster)

    assert device_timeouts(fake_cluster.hosts[0].conf)[0] == expected_ms
    assert first_line.startswith("failover becomes slower") == (expected_ms == 2500)


@pytest.mark.slow
def test_calculated_timeout_follows_the_token_timeout(fake_cluster):
    set_token(fake_cluster.hosts[0], 10_000)
    run_join(fake_cluster)
    run_join(fake_cluster, replace_device=True)
    assert device_timeouts(fake_cluster.loaded_conf)[0] == 4000

    set_token(fake_cluster.hosts[0], 3000)

    assert tune_and_read_timeout(fake_cluster) == 2500
    assert "calculated" not in fake_cluster.loaded_conf


@pytest.mark.parametrize("chosen_ms", [1250, 3000])
@pytest.mark.sample("1250")
def test_choice_stays_if_the_link_is_slow(connected, chosen_ms):
    run_tune(connected, timeout_ms=chosen_ms)
    set_round_trips(connected, "600000000\n" * 20)

    assert "slow or lost packets. To allow for that, add --timeout" in run_tune(connected)[0]
    assert tune_and_read_timeout(connected) == chosen_ms


def test_choice_yields_to_a_longer_token_timeout(connected):
    run_tune(connected, timeout_ms=3000)
    set_token(connected.hosts[0], 10_000)

    assert "3000 ms is replaced, because it is too short for a token" in run_tune(connected)[0]
    assert "thirdvote calculated 4000 ms" in connected.loaded_conf


@pytest.mark.parametrize(
    ("sbd_config", "expected"),
    [("", (2500, 5000)), ("SBD_DEVICE=/dev/sdb\n", (10_000, None))],
    ids=["diskless", "shared disk"],
)
@pytest.mark.sample("diskless")
def test_choice_yields_only_to_sbd_that_would_fence(connected, sbd_config, expected):
    run_tune(connected, timeout_ms=10_000)
    for host in connected.hosts:
        host.start_sbd(watchdog_s=5, extra_config=sbd_config)

    run_tune(connected)

    assert device_timeouts(connected.loaded_conf) == expected


@pytest.mark.slow
def test_new_device_gets_timeouts_that_sbd_accepts(fake_cluster):
    fake_cluster.hosts[1].start_sbd(watchdog_s=5)
    output = run_join(fake_cluster)
    assert (
        "quorum.device.sync_timeout becomes 5000 ms: with a longer one, "
        "SBD on n2 would fence that node" in output
    )
    assert [device_timeouts(host.conf) for host in fake_cluster.hosts] == [(2500, 5000)] * 2


@pytest.mark.parametrize(
    ("host", "addresses", "connect_timeout"),
    [
        (
            "arbitrator.example.com",
            "192.0.2.9 STREAM arbitrator\n192.0.2.9 DGRAM\n2001:db8::9 STREAM\n",
            "8000",
        ),
        ("group.example.com", "192.0.2.8 STREAM group\n192.0.2.9 STREAM\n", None),
        ("192.0.2.9", "192.0.2.9 STREAM\n", None),
    ],
    ids=["one host", "group", "address"],
)
@pytest.mark.sample("one host")
def test_single_host_name_gets_long_connect_timeout(fake_cluster, host, addresses, connect_timeout):
    """The longer timeout leaves time to try a second name server.

    A group's name has several addresses, and nodes must give up on a silent one quickly.
    """
    program = fake_cluster.folder / "programs/getent"
    program.write_text(f"#!/bin/sh\ncat << END\n{addresses}END\n")
    program.chmod(0o755)
    output = run_join(fake_cluster, host=host)
    for node_host in fake_cluster.hosts:
        document = ConfigDocument(node_host.conf)
        assert document.value("quorum.device.net.connect_timeout") == connect_timeout
    warnings = [line for line in output if "always tries 192.0.2.8 first" in line]

    assert len(warnings) == (len(fake_cluster.hosts) if host == "group.example.com" else 0)


@pytest.mark.slow
def test_strictest_node_decides(fake_cluster):
    fake_cluster.hosts[0].start_sbd(watchdog_s=20)
    fake_cluster.hosts[1].start_sbd(watchdog_s=12)
    assert planned_timeouts(fake_cluster) == [("timeout", "2500"), ("sync_timeout", "12000")]


@pytest.mark.slow
def test_short_watchdog_gets_minimum_timeout(fake_cluster):
    fake_cluster.hosts[0].start_sbd(watchdog_s=4)
    assert planned_timeouts(fake_cluster) == [("timeout", "1250"), ("sync_timeout", "4000")]


@pytest.mark.slow
def test_long_watchdog_keeps_default_sync_timeout(fake_cluster):
    fake_cluster.hosts[0].start_sbd(watchdog_s=30)
    assert planned_timeouts(fake_cluster) == [("timeout", "2500")]


def test_join_fails_if_sbd_would_reset_survivor(fake_cluster):
    fake_cluster.hosts[0].start_sbd(watchdog_s=3)
    (fake_cluster.hosts[1].root / "connections").write_text(SLOW_ROUND_TRIPS)
    before = [host.files for host in fake_cluster.hosts]

    with pytest.raises(UserError) as raised:
        run_join(fake_cluster)

    assert (
        str(raised.value)
        == "SBD would fence n1: its watchdog waits 3 s, and the arbitrator's vote can take 5 s"
    )
    assert raised.value.hint == 'follow "Wait longer for the vote" in docs/pacemaker.md, with 5 s'
    assert [host.files for host in fake_cluster.hosts] == before


def test_refusal_names_a_time_that_covers_two_of_four_nodes(tmp_path):
    fake_cluster = create_fake_cluster(tmp_path, with_nodes(PROXMOX, 4), count=4)
    fake_cluster.hosts[0].start_sbd(watchdog_s=2)

    with pytest.raises(UserError, match="SBD would fence") as raised:
        run_join(fake_cluster, timeout_ms=2_500)

    wait_ms = longest_wait_after_multi_loss_ms(timeout_ms=2_500, token_ms=3_000, nodes=4)
    assert raised.value.hint.endswith(f"with {ceil(wait_ms / 1000)} s")


@pytest.mark.slow
def test_explicit_timeout_too_long_for_sbd_is_rejected(fake_cluster):
    fake_cluster.hosts[0].start_sbd(watchdog_s=5)

    with pytest.raises(UserError) as raised:
        run_join(fake_cluster, timeout_ms=10_000)

    assert "the arbitrator's vote can take 19 s" in str(raised.value)
    assert raised.value.hint.startswith("choose a shorter --timeout, or follow ")
    assert raised.value.hint.endswith("in docs/pacemaker.md, with 19 s")


def test_disk_keeps_sbd_from_resetting_a_node(fake_cluster):
    for host in fake_cluster.hosts:
        host.start_sbd(watchdog_s=1, extra_config='SBD_DEVICE="/dev/none"\n')
    assert planned_timeouts(fake_cluster) == [("timeout", "2500")]


@pytest.mark.slow
def test_node_without_a_disk_decides(fake_cluster):
    fake_cluster.hosts[0].start_sbd(watchdog_s=1, extra_config='SBD_DEVICE="/dev/none"\n')
    fake_cluster.hosts[1].start_sbd(watchdog_s=6)
    assert planned_timeouts(fake_cluster) == [("timeout", "2500"), ("sync_timeout", "6000")]


@pytest.mark.slow
def test_tune_fixes_timeouts_for_sbd(connected):
    connected.hosts[0].start_sbd(watchdog_s=5)
    run_tune(connected)
    assert [device_timeouts(host.conf) for host in connected.hosts] == [(2500, 5000)] * 2
    assert device_timeouts(connected.loaded_conf) == (2500, 5000)


def test_slow_link_does_not_raise_timeout_beyond_sbd(tmp_path):
    fake_cluster = create_cluster_with_sbd(tmp_path)
    (fake_cluster.hosts[1].root / "connections").write_text("600000000\n" * 20)

    output = run_tune(fake_cluster)

    assert any(re.search(r"is not raised to \d+ ms, because SBD", line) for line in output)
    assert not any(line.startswith("warning") for line in output)
    assert device_timeouts(fake_cluster.loaded_conf) == (2500, 5000)


@pytest.mark.parametrize("timeout_ms", [1250, 3250], ids=["as set up", "raised too far"])
@pytest.mark.sample("raised too far")
def test_long_token_keeps_the_timeout_that_suits_sbd(tmp_path, timeout_ms):
    fake_cluster = create_cluster_with_sbd(tmp_path, timeout_ms, token_ms=8000)
    run_tune(fake_cluster)
    assert device_timeouts(fake_cluster.loaded_conf) == (1250, 5000)


@pytest.mark.parametrize(
    "run",
    [run_tune, partial(run_join, replace_device=True)],
    ids=["tune", "reconnect"],
)
@pytest.mark.sample("tune")
def test_lowered_sync_timeout_limits_explicit_timeout(tmp_path, run):
    fake_cluster = create_cluster_with_sbd(tmp_path)

    with pytest.raises(UserError, match=r"sync_timeout is 5000 ms, .* can take 19 s") as raised:
        run(fake_cluster, timeout_ms=10_000)

    assert raised.value.hint.endswith("in docs/pacemaker.md, with 19 s")
    assert device_timeouts(fake_cluster.loaded_conf) == (2500, 5000)


def test_advised_wait_covers_the_loss_of_two_of_four_nodes(tmp_path):
    fake_cluster = create_cluster_with_sbd(tmp_path, nodes=4)

    with pytest.raises(UserError) as raised:
        run_tune(fake_cluster, timeout_ms=10_000)

    assert raised.value.hint.endswith("in docs/pacemaker.md, with 37 s")


@pytest.mark.slow
def test_reconnecting_keeps_timeout_that_is_too_long(tmp_path):
    fake_cluster = create_cluster_with_sbd(tmp_path, timeout_ms=8250)

    output = run_join(fake_cluster, replace_device=True)

    assert device_timeouts(fake_cluster.loaded_conf) == (8250, 5000)
    (warning,) = (line for line in output if "SBD could fence" in line)
    assert "To prevent that, run the task `tune` without --timeout, or " in warning
    assert warning.endswith("in docs/pacemaker.md, with 16 s")

    assert not any(line.startswith("warning") for line in run_tune(fake_cluster))
    assert device_timeouts(fake_cluster.loaded_conf) == (2500, 5000)


def test_raised_sync_timeout_still_limits_timeout(tmp_path):
    text = JOINED_CONF.replace("model: net\n", "model: net\n    sync_timeout: 37000\n")
    fake_cluster = with_devices_running(create_fake_cluster(tmp_path, text))
    fake_cluster.hosts[0].start_sbd(watchdog_s=37)

    with pytest.raises(UserError, match="can take 55 s"):
        run_tune(fake_cluster, timeout_ms=30_000)


def test_default_sync_timeout_limits_timeout(connected):
    connected.hosts[0].start_sbd(watchdog_s=30)

    with pytest.raises(UserError, match=r"sync_timeout is 30000 ms, .* can take 55 s"):
        run_tune(connected, timeout_ms=30_000)


@pytest.mark.slow
def test_shared_disk_does_not_limit_timeout(tmp_path):
    fake_cluster = create_cluster_with_sbd(tmp_path, sbd_config='SBD_DEVICE="/dev/none"\n')
    run_tune(fake_cluster, timeout_ms=8000)
    assert device_timeouts(fake_cluster.loaded_conf) == (8000, 5000)


@pytest.mark.slow
def test_sync_timeout_changes_without_a_restart(tmp_path):
    text = JOINED_CONF.replace("model: net\n", "model: net\n    timeout: 2500\n")
    fake_cluster = with_devices_running(create_fake_cluster(tmp_path, text))
    fake_cluster.hosts[0].start_sbd(watchdog_s=5)

    output = run_tune(fake_cluster)

    assert not any("restart" in line for line in output)
    assert device_timeouts(fake_cluster.loaded_conf) == (2500, 5000)
    assert [count_restarts(host) for host in fake_cluster.hosts] == [0, 0]
    assert make_tune_job(fake_cluster, output=[]).prepare() == []


def test_sync_timeout_is_not_shortened_with_heuristics(tmp_path):
    text = JOINED_CONF.replace(
        "model: net\n", "model: net\n    heuristics {\n      mode: on\n    }\n"
    )
    fake_cluster = with_devices_running(create_fake_cluster(tmp_path, text))
    fake_cluster.hosts[0].start_sbd(watchdog_s=5)

    with pytest.raises(UserError) as raised:
        run_tune(fake_cluster)

    assert "can take 30 s" in str(raised.value)
    assert raised.value.hint.endswith("in docs/pacemaker.md, with 30 s")


@pytest.mark.slow
def test_second_join_fails_if_sbd_rejects_timeouts(fake_cluster):
    run_join(fake_cluster)
    fake_cluster.hosts[1].start_sbd(watchdog_s=5)

    with pytest.raises(UserError) as raised:
        run_join(fake_cluster)

    assert (
        str(raised.value)
        == "SBD would fence n2: its watchdog waits 5 s, and quorum.device.sync_timeout is 30000 ms"
    )
    assert "with ` tune` at its very end" in raised.value.hint


@pytest.mark.slow
def test_half_of_four_nodes_needs_a_longer_watchdog(tmp_path):
    """The join still proceeds, because SBD would do the same without a device."""
    fake_cluster = create_fake_cluster(tmp_path, with_nodes(PROXMOX, 4), count=4)
    fake_cluster.hosts[0].start_sbd(watchdog_s=5)
    output = []
    task = make_join_job(fake_cluster, output)
    task.prepare()
    assert task.plan.done_message().endswith(
        "survives the loss of 1 of its 4 nodes, but of 2 only with the longer watchdog above"
    )

    (warning,) = (line for line in output if "several nodes are lost together" in line)
    wait_s = ceil(
        longest_wait_after_multi_loss_ms(timeout_ms=2_500, token_ms=3_000, nodes=4) / 1000
    )
    assert warning.endswith(f'"Wait longer for the vote" in docs/pacemaker.md, with {wait_s} s')

    fake_cluster.hosts[0].start_sbd(watchdog_s=wait_s)
    output.clear()
    make_join_job(fake_cluster, output).prepare()
    assert not any("lost together" in line for line in output)


@pytest.mark.parametrize(
    ("create_cluster", "token_ms", "warns"),
    [
        (create_fake_proxmox_cluster, 20_000, True),
        (create_fake_proxmox_cluster, 15_000, False),
        (create_fake_cluster, 20_000, False),
    ],
)
def test_join_warns_of_ha_fencing_before_it_asks(tmp_path, create_cluster, token_ms, warns):
    fake_cluster = create_cluster(tmp_path, PROXMOX)
    for host in fake_cluster.hosts:
        set_token(host, token_ms)
    output = []
    job = make_join_job(fake_cluster, output, force=True)

    job.prepare()

    assert any("lower `token` to 15000" in line for line in output) == warns
    assert ("read the warning about failover" in job.plan.summary) == warns
    assert ("survives the loss" not in job.plan.done_message()) == warns


@pytest.mark.parametrize(
    ("flags", "warns"), [("WaitForAll", True), ("2Node WaitForAll", False), ("", False)]
)
def test_join_warns_of_wait_for_all_before_it_asks(tmp_path, flags, warns):
    fake_cluster = create_fake_cluster(tmp_path, PROXMOX)
    for host in fake_cluster.hosts:
        (host.root / "flags").write_text(flags)
    output = []
    job = make_join_job(fake_cluster, output)

    job.prepare()

    assert any("Remove wait_for_all" in line for line in output) == warns
    assert ("read the warning" in job.plan.summary) == warns
    assert ("survives the loss" not in job.plan.done_message()) == warns


def test_join_warns_of_explicit_wait_for_all_with_two_node(fake_cluster):
    for host in fake_cluster.hosts:
        (host.root / "flags").write_text("2Node WaitForAll")
        host.run("corosync-cmapctl", "-s", "quorum.wait_for_all", "u8", "1")
    output = []

    make_join_job(fake_cluster, output).prepare()

    assert any("Remove wait_for_all" in line for line in output)


def test_wait_for_all_counts_until_corosync_restarts(tmp_path, monkeypatch):
    """The option is no longer in corosync.conf, but one node still runs with it."""
    cluster = create_joined_cluster(tmp_path, JOINED_CONF.replace("ffsplit", "lms"))
    (cluster.hosts[1].root / "flags").write_text("WaitForAll")
    send_report = Mock(return_value=([], NO_RISKS))
    monkeypatch.setattr(authenticated_requests, "read_credentials", lambda hosts: b"")
    monkeypatch.setattr(authenticated_requests, "send_timeout_report", send_report)

    output = run_tune(cluster, timeout_ms=10_000)

    assert send_report.call_args.args[-1].wait_for_all
    assert any("can prevent failover" in line for line in output)


@pytest.mark.slow
def test_join_advises_four_nodes_a_lower_token(tmp_path):
    fake_cluster = create_fake_proxmox_cluster(tmp_path, with_nodes(PROXMOX, 4), count=4)
    set_token(fake_cluster.hosts[0], 8_300)
    output = []

    make_join_job(fake_cluster, output, force=True).prepare()

    assert any("lower `token` to 5000" in line for line in output)


@pytest.mark.slow
def test_join_only_warns_a_cluster_that_reconnects(tmp_path):
    fake_cluster = create_fake_proxmox_cluster(tmp_path, PROXMOX)
    run_join(fake_cluster)
    set_token(fake_cluster.hosts[0], 20_000)
    output = []

    make_join_job(fake_cluster, output, replace_device=True).prepare()

    assert any("can be fenced" in line for line in output)


def test_tune_warns_of_ha_fencing_if_any_node_has_long_token(tmp_path):
    fake_cluster = with_devices_running(create_fake_proxmox_cluster(tmp_path, JOINED_CONF))
    set_token(fake_cluster.hosts[1], 20_000)
    output = []
    job = make_tune_job(fake_cluster, output)

    job.prepare()

    assert any("lower `token` to 15000" in line for line in output)
    assert "read the warning about failover" in job.plan.summary
    assert "HA can fence" in job.plan.done_message()
    assert "HA can fence" in job.plan.idle_message()


@pytest.mark.parametrize(
    ("algorithm", "mode", "warns"),
    [("ffsplit", "off", False), ("ffsplit", "on", True), ("2nodelms", "off", True)],
)
def test_tune_limits_a_slow_device_to_the_default_token(tmp_path, algorithm, mode, warns):
    text = JOINED_CONF.replace("ffsplit", algorithm)
    fake_cluster = with_devices_running(create_fake_proxmox_cluster(tmp_path, text))
    set_token(fake_cluster.hosts[0], 10_000)
    fake_cluster.hosts[0].run("corosync-cmapctl", "-s", HEURISTICS_MODE_KEY, "str", mode)
    output = []

    make_tune_job(fake_cluster, output, timeout_ms=10_000).prepare()

    assert any("lower `token` to 3000" in line for line in output) == warns


def test_tune_allows_2nodelms_a_raised_token_with_leases(tmp_path):
    fake_cluster = create_fake_proxmox_cluster(tmp_path, JOINED_CONF.replace("ffsplit", "2nodelms"))
    for host in fake_cluster.hosts:
        (host.root / "own-running").touch()
        set_token(host, 10_000)
    output = []

    make_tune_job(fake_cluster, output).prepare()

    assert not any("lower `token`" in line for line in output)


@pytest.mark.parametrize("token_ms", [1_000, 3_000, 5_000, 10_000, 30_000])
@pytest.mark.parametrize("timeout_ms", [1_250, 2_500, 5_000, 10_000])
@pytest.mark.parametrize("nodes", [2, 4, 8])
@pytest.mark.usefixtures("settled_nodes")
def test_longest_wait_covers_settled_nodes(token_ms, timeout_ms, nodes):
    loses_several = nodes > 2
    failover_s = estimate_failover_s(token_ms, timeout_ms, nodes, loses_several=loses_several)
    # The node is still quorate until Corosync has detected the loss.
    inquorate_ms = 1000 * failover_s - MAX_DETECTION_TOKENS * token_ms

    if loses_several:
        longest_ms = longest_wait_after_multi_loss_ms(timeout_ms, token_ms, nodes)
    else:
        longest_ms = longest_wait_ms(timeout_ms, token_ms)

    assert inquorate_ms <= longest_ms
