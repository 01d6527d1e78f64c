"""Tests for reading the quorum device's settings from Corosync's configuration map (cmap)."""

import pytest

from thirdvote.common.qdevice.advanced import AdvancedSettings
from thirdvote.common.qdevice.settings import (
    MAX_NAMES,
    HeuristicsMode,
    HeuristicsSettings,
    find_invalid_keys,
    read_names,
    read_nodes,
    read_settings,
    read_token_ms,
    read_version,
)
from thirdvote.errors import UserError
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Lease,
    NodeId,
    NodeInfo,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
)

MINIMAL_KEYS = {
    "quorum.device.model": "net",
    "quorum.device.votes": 1,
    "quorum.device.net.host": "192.0.2.20",
    "totem.cluster_name": "office",
    "runtime.votequorum.this_node_id": 2,
}
NET = "quorum.device.net."
HEURISTICS = "quorum.device.heuristics."


def test_defaults_match_corosync_qdevice():
    settings = read_settings(MINIMAL_KEYS)
    identity = settings.identity

    assert settings.host == "192.0.2.20"
    assert settings.port == 5403
    assert settings.ip_version == 0
    assert settings.votes == 1
    assert settings.timeout_ms == 10_000
    assert settings.sync_timeout_ms == 30_000
    assert settings.poll_interval_s == 5.0
    assert identity.cluster_name == ClusterName(b"office")
    assert identity.node_id == 2
    assert identity.algorithm == Algorithm.FFSPLIT
    assert identity.tie_breaker == TieBreaker(TieBreakerMode.LOWEST)
    assert identity.heartbeat_ms == 8_000
    assert identity.connect_timeout_ms == 8_000
    assert identity.tls == TlsSupport.SUPPORTED
    assert identity.keep_active_partition
    assert not identity.uses_heuristics
    assert settings.heuristics == HeuristicsSettings()
    assert identity.lease == Lease(lease_ms=1_000, timeout_ms=500, sync_timeout_ms=2_000)


def test_every_key_is_read():
    settings = read_settings(
        MINIMAL_KEYS
        | {
            "quorum.device.timeout": 5_000,
            "quorum.device.sync_timeout": 20_000,
            "quorum.wait_for_all": 1,
            f"{NET}port": "5500",
            f"{NET}tls": "Required",
            f"{NET}algorithm": "lms",
            f"{NET}tie_breaker": "3",
            f"{NET}connect_timeout": "2000",
            f"{NET}force_ip_version": "6",
            f"{NET}keep_active_partition_tie_breaker": "NO",
            f"{HEURISTICS}mode": "sync",
            f"{HEURISTICS}timeout": 1_500,
            f"{HEURISTICS}exec_ping": "/bin/ping -c 1 10.0.0.1",
            f"{HEURISTICS}exec_disk": "/bin/true",
            f"{HEURISTICS}exec_not.ours": "/bin/false",
        }
    )
    identity = settings.identity

    assert settings.port == 5_500
    assert settings.ip_version == 6
    assert settings.wait_for_all is True
    assert identity.algorithm == Algorithm.LMS
    assert identity.tls == TlsSupport.REQUIRED
    assert identity.connect_timeout_ms == 2_000
    assert identity.tie_breaker == TieBreaker(TieBreakerMode.NODE_ID, NodeId(3))
    assert not identity.keep_active_partition
    assert settings.heuristics.commands == (
        ("disk", "/bin/true"),
        ("ping", "/bin/ping -c 1 10.0.0.1"),
    )
    assert settings.heuristics.timeout_ms == 1_500
    assert settings.heuristics.sync_timeout_ms == 10_000
    assert settings.heuristics.interval_ms == 15_000
    assert identity.uses_heuristics
    # The sync timeout is not shortened, because Corosync has to wait for the heuristics.
    assert identity.lease == Lease(lease_ms=1_000, timeout_ms=500, sync_timeout_ms=20_000)


@pytest.mark.parametrize(
    ("timeout_ms", "heartbeat"), [(1_250, 1_000), (1_000, 1_000), (1, 1_000), (1_000_000, 120_000)]
)
def test_the_heartbeat_follows_the_timeout(timeout_ms, heartbeat):
    settings = read_settings(MINIMAL_KEYS | {"quorum.device.timeout": timeout_ms})
    assert settings.identity.heartbeat_ms == heartbeat


def test_defaults_may_exceed_the_bounds():
    heuristics = read_settings(
        MINIMAL_KEYS | {"quorum.device.timeout": 1_250, "quorum.device.sync_timeout": 1_500}
    ).heuristics

    assert heuristics.timeout_ms == 625
    assert heuristics.sync_timeout_ms == 750
    assert heuristics.interval_ms == 3_750


def test_numbers_stored_as_text_are_ignored():
    """Corosync stores `device.timeout: 500` in `quorum` as text, but its daemon reads a number."""
    settings = read_settings(
        MINIMAL_KEYS | {"quorum.device.timeout": "500", "quorum.wait_for_all": "1"}
    )

    assert settings.timeout_ms == 10_000
    assert settings.wait_for_all is False
    assert read_version({"totem.config_version": "x"}) is None
    assert read_version({}) is None


def test_all_invalid_keys_are_reported():
    errors = find_invalid_keys(
        {
            "quorum.device.model": "net",
            f"{NET}port": "0",
            f"{NET}tls": "maybe",
            f"{HEURISTICS}mode": "x",
        }
    )
    assert [error.key for error in errors] == [
        f"{NET}host",
        "quorum.device.votes",
        f"{NET}port",
        f"{NET}tls",
        f"{HEURISTICS}mode",
    ]
    assert find_invalid_keys(MINIMAL_KEYS) == []


@pytest.mark.parametrize(
    ("lease_ms", "keys", "lease"),
    [
        (None, {}, None),
        (2_000, {}, Lease(lease_ms=2_000, timeout_ms=1_000, sync_timeout_ms=4_000)),
        (
            1_000,
            {"quorum.device.timeout": 300},
            Lease(lease_ms=1_000, timeout_ms=300, sync_timeout_ms=2_000),
        ),
        (
            1_000,
            {"quorum.device.sync_timeout": 700},
            Lease(lease_ms=1_000, timeout_ms=500, sync_timeout_ms=700),
        ),
    ],
)
def test_lease_never_exceeds_configured_timeouts(lease_ms, keys, lease):
    assert read_settings(MINIMAL_KEYS | keys, lease_ms).identity.lease == lease


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"quorum.device.model": "disk"}, "quorum.device.model is 'disk', not 'net'"),
        ({"quorum.device.model": ""}, "there is no quorum.device.model, not 'net'"),
        ({f"{NET}host": ""}, "quorum.device.net.host is missing"),
        ({"quorum.device.votes": 2}, "ffsplit needs quorum.device.votes: 1, not 2"),
        (
            {f"{NET}algorithm": "FFSPLIT"},
            "quorum.device.net.algorithm is 'FFSPLIT', not one of ffsplit, lms, 2nodelms",
        ),
        ({f"{NET}algorithm": "test"}, "is 'test', not one of"),
        ({f"{NET}tie_breaker": "0"}, "quorum.device.net.tie_breaker is '0'"),
        ({f"{NET}tie_breaker": "4294967296"}, "quorum.device.net.tie_breaker is '4294967296'"),
        ({f"{NET}port": "0"}, "quorum.device.net.port is 0, not a number from 1 to 65535"),
        ({f"{NET}port": "x"}, "quorum.device.net.port is x"),
        ({f"{NET}tls": "maybe"}, "quorum.device.net.tls is 'maybe', not one of"),
        (
            {f"{NET}connect_timeout": "999"},
            "quorum.device.net.connect_timeout is 999, not a number from 1000 to 120000",
        ),
        (
            {f"{NET}force_ip_version": "5"},
            "quorum.device.net.force_ip_version is '5', not one of 0, 4, 6",
        ),
        ({f"{HEURISTICS}mode": "often"}, "quorum.device.heuristics.mode is 'often'"),
        ({f"{HEURISTICS}interval": 999}, "quorum.device.heuristics.interval is 999"),
        ({"totem.cluster_name": ""}, "totem.cluster_name is missing"),
        ({"runtime.votequorum.this_node_id": "none"}, "votequorum is off"),
    ],
)
def test_invalid_key_is_named(keys, message):
    with pytest.raises(UserError) as error:
        read_settings(MINIMAL_KEYS | keys)
    assert message in str(error.value)
    assert error.value.hint


def test_bounds_come_from_the_advanced_settings():
    advanced = AdvancedSettings(
        net_heartbeat_interval_max=500,
        heuristics_min_interval=400,
        heuristics_max_interval=500,
        heuristics_max_execs=1,
        net_test_algorithm_enabled=True,
    )
    keys = MINIMAL_KEYS | {
        f"{HEURISTICS}mode": "on",
        f"{HEURISTICS}exec_a": "/bin/true",
        f"{NET}algorithm": "test",
    }
    settings = read_settings(keys, advanced=advanced)
    assert settings.identity.heartbeat_ms == 500
    assert settings.identity.algorithm == Algorithm.TEST
    with pytest.raises(UserError, match="interval is 600, not a number from 400 to 500"):
        read_settings(keys | {f"{HEURISTICS}interval": "600"}, advanced=advanced)
    assert settings.heuristics.is_enabled

    too_many_commands = read_settings(
        keys | {f"{HEURISTICS}exec_b": "/bin/true"}, advanced=advanced
    )
    assert not too_many_commands.heuristics.is_enabled


def test_heuristics_need_a_mode_and_commands():
    assert not HeuristicsSettings(HeuristicsMode.ON).is_enabled
    assert not HeuristicsSettings(HeuristicsMode.OFF, commands=(("a", "/bin/true"),)).is_enabled


@pytest.mark.differs("C8")
def test_nodes_are_ordered_by_entry_index():
    """Entry 3 repeats a node ID, and entry 4 has neither name nor address, so both are skipped."""
    keys = {
        "nodelist.node.10.nodeid": 4,
        "nodelist.node.10.name": "d",
        "nodelist.node.2.nodeid": 7,
        "nodelist.node.2.ring0_addr": "10.0.0.7",
        "nodelist.node.2.datacenterid": "3",
        "nodelist.node.10.datacenterid": "east",
        "nodelist.node.3.nodeid": 7,
        "nodelist.node.3.ring0_addr": "10.0.0.8",
        "nodelist.node.4.nodeid": 9,
        "nodelist.local_node_pos": 2,
    }
    assert read_nodes(keys) == (NodeInfo(NodeId(7), 3), NodeInfo(NodeId(4)))


@pytest.mark.parametrize(("clear", "node_id"), [("no", 0xC0000201), ("yes", 0x40000201)])
def test_missing_node_id_is_derived_from_address(clear, node_id):
    keys = {"nodelist.node.0.ring0_addr": "192.0.2.1", "totem.clear_node_high_bit": clear}
    assert read_nodes(keys) == (NodeInfo(NodeId(node_id)),)


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({}, "no node in the node list has a ring0_addr or a name"),
        (
            {"nodelist.node.0.ring0_addr": "one.example"},
            "node 0 in the node list has neither a nodeid nor an IPv4 address",
        ),
    ],
)
def test_node_list_without_ids_is_rejected(keys, message):
    with pytest.raises(UserError, match=message):
        read_nodes(keys)


def test_only_valid_node_names_are_read():
    keys = {
        "nodelist.node.0.nodeid": 1,
        "nodelist.node.0.name": "pve1",
        "nodelist.node.0.ring0_addr": "192.0.2.1",
        "nodelist.node.1.nodeid": 2,
        "nodelist.node.1.ring0_addr": "pve2.example",
        "nodelist.node.2.nodeid": 3,
        "nodelist.node.2.ring0_addr": "192.0.2.3",
        "nodelist.node.3.nodeid": 4,
        "nodelist.node.3.name": "<b>",
    }
    assert read_names(keys) == ((1, "pve1"), (2, "pve2.example"))


def test_number_of_node_names_is_bounded():
    keys = {
        f"nodelist.node.{node}.{key}": value
        for node in range(1, 500)
        for key, value in (("nodeid", node), ("name", f"n{node}"))
    }
    assert len(read_names(keys)) == MAX_NAMES


def test_token_timeout_is_read_from_runtime_key():
    assert read_token_ms({"totem.token": 1_000, "runtime.config.totem.token": 2_300}) == 2_300
    assert read_token_ms({}) is None
