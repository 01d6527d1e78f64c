"""Tests for editing corosync.conf.

`DEBIAN`, `PROXMOX`, `RED_HAT` and `SUSE` are sample files for two nodes without a device.
`tests/properties/test_corosync_conf.py` runs the edits on random files.
"""

import pytest

from tests.support.samples.corosync_confs import DEBIAN, PROXMOX, RED_HAT, SUSE, with_nodes
from thirdvote.node_setup.conf import cluster, conf_edit
from thirdvote.node_setup.conf.conf_edit import Timeouts
from thirdvote.node_setup.conf.corosync_conf import ConfError

SMALL = """\
totem {
\tversion: 2

\t# DLM needs a name.
\tcluster_name: debian
}
quorum {
\tprovider: corosync_votequorum
}
# the end
"""


@pytest.mark.parametrize(
    ("before", "path", "value", "after"),
    [
        pytest.param(
            SMALL, "totem.cluster_name", "office", SMALL.replace("debian", "office"), id="changed"
        ),
        pytest.param(SMALL, "totem.version", "2", SMALL, id="unchanged"),
        pytest.param(
            "totem {\r\n  token:\t 1 \r\n}\r\n",
            "totem.token",
            "22",
            "totem {\r\n  token:\t 22 \r\n}\r\n",
            id="blanks and line end stay",
        ),
        pytest.param(
            "totem {\n  keyfile:\n}\n",
            "totem.keyfile",
            "a",
            "totem {\n  keyfile: a\n}\n",
            id="empty value",
        ),
        pytest.param(
            "totem {\n  token: 1\n  token: 2\n}\n",
            "totem.token",
            "3",
            "totem {\n  token: 1\n  token: 3\n}\n",
            id="last of two values",
        ),
        pytest.param(
            SMALL,
            "quorum.two_node",
            "0",
            SMALL.replace("corosync_votequorum\n", "corosync_votequorum\n\ttwo_node: 0\n"),
            id="new key is indented",
        ),
        pytest.param(
            "totem {\n}",
            "quorum.provider",
            "x",
            "totem {\n}\nquorum {\n  provider: x\n}\n",
            id="no last line end",
        ),
        pytest.param(
            "totem {\r\n}\r\n",
            "totem.token",
            "1",
            "totem {\r\n  token: 1\r\n}\r\n",
            id="Windows line ends",
        ),
        pytest.param(
            "a {\n x: 1\n}\na {\n y: 1\n}\n",
            "a.x",
            "2",
            "a {\n x: 2\n}\na {\n y: 1\n}\n",
            id="two sections",
        ),
    ],
)
def test_set_value_preserves_other_content(before, path, value, after):
    assert conf_edit.set_value(before, path, value) == after


def test_new_sections_are_added_and_removed():
    edited = conf_edit.set_value(SMALL, "quorum.device.net.host", "10.0.0.9")
    new = "corosync_votequorum\n\tdevice {\n\t\tnet {\n\t\t\thost: 10.0.0.9\n\t\t}\n\t}\n"
    assert edited == SMALL.replace("corosync_votequorum\n", new)
    assert conf_edit.remove_section(edited, "quorum.device") == SMALL


def test_value_is_removed():
    assert conf_edit.remove_value(SMALL, "totem.version") == SMALL.replace("\tversion: 2\n", "")


def test_non_utf8_bytes_are_preserved():
    raw = b"# M\xfcller\ntotem {\n  token: 1\n}\n"
    edited = conf_edit.set_value(raw.decode("utf-8", "surrogateescape"), "totem.token", "2")
    assert edited.encode("utf-8", "surrogateescape") == raw.replace(b": 1", b": 2")


@pytest.mark.parametrize("value", ["", " x", "a\nb", "a{", "a}"])
def test_value_that_breaks_structure_is_rejected(value):
    with pytest.raises(ConfError, match="cannot be a value"):
        conf_edit.set_value(SMALL, "totem.version", value)


def add_device(text, host="10.0.0.9", port=5403, timeout_ms=None):
    """Return `text` with the device that `join --force` would choose for it."""
    choice = cluster.choose_device(cluster.parse_cluster(text), forced=True)
    return conf_edit.with_device(text, host, choice, port, Timeouts(timeout_ms))


def changed_lines(before, after):
    """Return the removed and added lines."""
    lines = conf_edit.unified_diff(before, after, "corosync.conf")
    return [line for line in lines if line[0] in "+-" and not line.startswith(("+++", "---"))]


def test_proxmox_gets_what_pvecm_writes():
    after = add_device(PROXMOX)
    assert changed_lines(PROXMOX, after) == [
        "+  device {",
        "+    model: net",
        "+    votes: 1",
        "+    net {",
        "+      tls: on",
        "+      host: 10.0.0.9",
        "+      algorithm: ffsplit",
        "+    }",
        "+  }",
        "-  config_version: 7",
        "+  config_version: 8",
    ]


def test_debian_keeps_its_tabs_and_has_no_version():
    after = add_device(DEBIAN, port=5404, timeout_ms=3_000)
    added = changed_lines(DEBIAN, after)
    assert {"+\t\ttimeout: 3000", "+\t\t\tport: 5404"} <= set(added)
    assert not any("config_version" in line for line in added)
    assert conf_edit.without_device(after) == DEBIAN


def test_two_node_is_disabled_and_restored():
    after = add_device(RED_HAT)
    assert changed_lines(RED_HAT, after)[:3] == [
        "-    two_node: 1",
        f"+    # {conf_edit.TWO_NODE_MARKER_COMMENT}",
        "+    two_node: 0",
    ]
    assert conf_edit.will_restore_two_node(after)
    assert conf_edit.without_device(after) == RED_HAT


def test_two_node_is_not_restored_after_cluster_grew():
    grown = with_nodes(add_device(RED_HAT), 4)

    after = conf_edit.without_device(grown)

    assert after == with_nodes(RED_HAT, 4).replace("two_node: 1", "two_node: 0")


def test_two_node_stays_off_if_it_was_off():
    before = RED_HAT.replace("two_node: 1", "two_node: 0")

    assert conf_edit.without_device(add_device(before)) == before


@pytest.mark.parametrize(
    "before",
    [SUSE, SUSE.replace("expected_votes: 2", "expected_votes: 1")],
    ids=["right", "sample for one node"],
)
def test_expected_votes_count_the_device(before):
    after = add_device(before)
    assert cluster.parse_cluster(after).expected_votes == 3
    assert cluster.parse_cluster(conf_edit.without_device(after)).expected_votes == 2


def test_lms_omits_votes_that_corosync_derives():
    after = add_device(with_nodes(PROXMOX, 3))

    assert "algorithm: lms" in after
    assert "votes: 2" not in after


def test_lms_writes_votes_if_expected_votes_is_set():
    before = with_nodes(SUSE, 3).replace("expected_votes: 2", "expected_votes: 3")

    config = cluster.parse_cluster(add_device(before))

    assert config.device == cluster.ConfiguredDevice(
        model="net", host="10.0.0.9", port=5403, votes=2, algorithm="lms"
    )
    assert config.expected_votes == 5


@pytest.mark.parametrize(("before", "after"), [("required", "required"), ("off", "on")])
def test_existing_device_never_gets_weaker_tls(before, after):
    text = add_device(PROXMOX, host="10.0.0.8").replace("tls: on", f"tls: {before}")

    assert f"tls: {after}\n" in add_device(text)


def test_existing_device_keeps_other_settings():
    before = add_device(PROXMOX, host="10.0.0.8", port=5404, timeout_ms=5_000)
    before = before.replace("      tls: on\n", "      tls: on\n      tie_breaker: highest\n")
    before = before.replace(
        "    votes: 1\n", "    votes: 1\n    heuristics {\n      mode: on\n    }\n"
    )

    after = add_device(before)

    assert changed_lines(before, after) == [
        "-      host: 10.0.0.8",
        "+      host: 10.0.0.9",
        "-      port: 5404",
        "-  config_version: 8",
        "+  config_version: 9",
    ]


def test_removing_missing_device_is_an_error():
    with pytest.raises(ConfError, match="has no device"):
        conf_edit.without_device(PROXMOX)


def test_setting_timeouts_writes_two_node_0_for_sbd():
    """SBD notices a new `two_node: 0`, but not the removal of `two_node: 1`."""
    joined = add_device(PROXMOX)
    assert "two_node" not in joined
    assert "\n  two_node: 0\n" in conf_edit.with_timeouts(joined, Timeouts(sync_ms=5_000))
