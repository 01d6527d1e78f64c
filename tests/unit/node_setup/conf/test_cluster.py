"""Tests for reading a cluster from corosync.conf, and for choosing its quorum device.

`PROXMOX` and `SUSE` are sample files for two nodes, and `with_nodes` changes the number of nodes.
"""

import pytest

from tests.support.samples.corosync_confs import ALL_CONFS, PROXMOX, SUSE, with_nodes
from thirdvote.errors import UserError
from thirdvote.node_setup.conf import cluster, conf_edit
from thirdvote.node_setup.conf.cluster import (
    ConfiguredDevice,
    DeviceChoice,
    choose_device,
    parse_cluster,
)
from thirdvote.node_setup.conf.corosync_conf import ConfError
from thirdvote.node_setup.nodes.running_cluster import QuorumStatus, check_membership
from thirdvote.node_setup.tasks import join
from thirdvote.node_setup.tasks.join_common import JoinOptions

# Node pve1 has two votes.
UNEVEN = PROXMOX.replace("quorum_votes: 1", "quorum_votes: 2", 1)


def parse_with_quorum_options(*options):
    """Parse `PROXMOX` with additional lines in its quorum section."""
    lines = "".join(f"  {option}\n" for option in options)
    return parse_cluster(PROXMOX.replace("votequorum\n", f"votequorum\n{lines}"))


def parse_node_ids(text):
    return [node.node_id for node in parse_cluster(text).nodes]


@pytest.mark.parametrize("text", ALL_CONFS.values(), ids=ALL_CONFS.keys())
def test_files_of_all_distributions_are_read(text):
    config = parse_cluster(text)
    assert [node.node_id for node in config.nodes] == [1, 2]
    assert config.node_votes == 2
    assert config.device is None
    assert config.incompatible_options == ()


def test_proxmox_settings_are_parsed():
    config = parse_cluster(PROXMOX)

    assert config.name == "office"
    assert config.version == 7
    assert config.two_node is False
    assert config.expected_votes is None
    assert config.get_node(2).addresses == ("10.0.0.2", "fd00::2")
    assert config.get_node(2).label == "pve2"


def test_suse_settings_are_parsed():
    config = parse_cluster(SUSE)

    assert config.get_node(1).label == "10.0.0.1"
    assert config.two_node is True
    assert config.expected_votes == 2


def test_unknown_node_id_is_an_error():
    config = parse_cluster(PROXMOX)

    with pytest.raises(UserError, match=r"it is not in corosync\.conf"):
        config.get_node(3)


def test_device_is_parsed():
    text = PROXMOX.replace(
        "votequorum\n",
        (
            "votequorum\n  device {\n    model: net\n    votes: 1\n    net {\n      host: q\n"
            "    }\n  }\n"
        ),
    )
    with_host = parse_cluster(text).device
    with_port = parse_cluster(text.replace("host: q", "port: 1")).device

    assert with_host == ConfiguredDevice(model="net", host="q", port=5403, votes=1)
    assert with_port == ConfiguredDevice(model="net", host=None, port=1, votes=1)


def test_device_without_host_is_described_by_its_model():
    device = ConfiguredDevice(model="disk", host=None, port=5403, votes=None)

    assert device.location == "a device with the model 'disk'"


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("cluster_name: office", "x: y", "gives the cluster no name"),
        ("corosync_votequorum", "other", "does not count votes in this cluster"),
        ("nodelist {", "nothing {", "no node list"),
        ("nodeid: 2", "x: y", "the node pve2 in corosync.conf has no ring0_addr or no nodeid"),
        ("nodeid: 2", "nodeid: 0", "the node pve2 in corosync.conf has no ring0_addr or no nodeid"),
        (
            "ring0_addr: 10.0.0.1\n    ring1_addr: fd00::1",
            "x: y",
            "the node pve1 in corosync.conf has no ring0_addr",
        ),
        (
            "config_version: 7",
            "config_version: seven",
            "config_version in corosync.conf is 'seven', not a number",
        ),
    ],
)
def test_unusable_config_is_rejected(old, new, message):
    with pytest.raises(ConfError, match=message) as raised:
        parse_cluster(PROXMOX.replace(old, new))
    assert raised.value.hint


UDPU = """\
totem {
  version: 2
  cluster_name: store
  transport: udpu
}
nodelist {
  node {
    ring0_addr: 192.0.2.1
  }
  node {
    ring0_addr: 192.0.2.2
  }
}
quorum {
  provider: corosync_votequorum
}
"""


def test_missing_node_id_is_derived_from_address():
    assert parse_node_ids(UDPU) == [0xC0000201, 0xC0000202]


def test_derived_node_id_honours_clear_node_high_bit():
    text = UDPU.replace("transport: udpu", "transport: udp\n  clear_node_high_bit: yes")

    assert parse_node_ids(text) == [0x40000201, 0x40000202]


def test_derived_node_id_resolves_host_name():
    first_id, _ = parse_node_ids(UDPU.replace("192.0.2.1", "localhost"))

    assert first_id == 0x7F000001


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (
            "transport: udpu\n",
            "transport: udpu\n  # mine\n  interface {\n    bindnetaddr: 192.0.2.2\n  }\n",
        ),
        ("totem {\n", "logging {\n  debug: on\n}\nsystem {\n  sched_rr: no\n}\ntotem {\n"),
        (
            "192.0.2.1\n  }\n  node {\n    ring0_addr: 192.0.2.2",
            "192.0.2.2\n  }\n  node {\n    ring0_addr: 192.0.2.1",
        ),
    ],
    ids=["own address", "own log", "order of nodes"],
)
def test_node_local_settings_may_differ(old, new):
    text = UDPU.replace(old, new)
    assert text != UDPU
    assert cluster.find_differing_keys(UDPU, text) == []


def test_differences_are_named():
    other = UDPU.replace("transport: udpu", "transport: udpu\n  config_version: 2")
    other = other.replace("192.0.2.2", "192.0.2.3")

    # The node ID is derived from the address, so the changed node appears under both IDs.
    assert cluster.find_differing_keys(UDPU, other) == [
        "nodelist.node 3221225986: ring0_addr",
        "nodelist.node 3221225987: ring0_addr",
        "totem.config_version",
    ]


@pytest.mark.parametrize("count", [2, 4, 16])
def test_even_node_count_gets_ffsplit(count):
    config = parse_cluster(with_nodes(PROXMOX, count))

    choice = choose_device(config, forced=False)

    assert choice == DeviceChoice("ffsplit", votes=1, writes_votes=True, warning=None)


def test_odd_node_count_gets_lms_if_forced():
    config = parse_cluster(with_nodes(PROXMOX, 3))
    with pytest.raises(
        ConfError,
        match=r"the cluster does not need an arbitrator\. It survives the loss of 1 of its 3 nodes",
    ) as raised:
        choose_device(config, forced=False)
    assert "--force" in raised.value.hint

    choice = choose_device(config, forced=True)
    assert choice.algorithm == "lms"
    assert choice.votes == 2
    assert choice.writes_votes is False
    assert "While the arbitrator is down, the cluster cannot lose any node" in choice.warning


def test_node_with_two_votes_gets_hint_to_use_one():
    """Even with the arbitrator's vote, losing that node would stop the cluster."""
    uneven = parse_cluster(UNEVEN)
    with pytest.raises(
        ConfError, match="pve1 has more than one vote, so the arbitrator's vote would not help"
    ) as raised:
        choose_device(uneven, forced=False)
    assert raised.value.hint.startswith(
        "while all nodes run, set quorum_votes: 1 for pve1 in corosync.conf"
    )

    choice = choose_device(uneven, forced=True)
    assert choice.algorithm == "lms"
    assert choice.votes == 2
    assert choice.writes_votes is True


def test_votes_are_written_if_expected_votes_is_set():
    config = parse_cluster(with_nodes(SUSE, 3))

    assert choose_device(config, forced=True).writes_votes


def test_nodes_without_a_vote_are_not_counted():
    """ffsplit accepts only nodes with one vote: corosync-qdevice(8)."""
    three_nodes = with_nodes(PROXMOX, 3).replace("nodeid: 3\n", "nodeid: 3\n    quorum_votes: 0\n")
    choice = choose_device(parse_cluster(three_nodes), forced=False)
    assert choice == DeviceChoice("lms", votes=1, writes_votes=True, warning=None)

    four_nodes = with_nodes(PROXMOX, 4).replace("nodeid: 4\n", "nodeid: 4\n    quorum_votes: 0\n")
    with pytest.raises(ConfError, match="the number of nodes with a vote, 3, is odd"):
        choose_device(parse_cluster(four_nodes), forced=False)


def test_unstartable_device_needs_replace():
    """pvecm configures ffsplit for two nodes even if one of them has two votes."""
    text = conf_edit.with_device(
        PROXMOX, "10.0.0.9", choose_device(parse_cluster(PROXMOX), forced=False)
    )
    uneven = parse_cluster(text.replace("quorum_votes: 1", "quorum_votes: 2", 1))

    with pytest.raises(
        ConfError, match="ffsplit needs one vote for each node, but pve1 has another number"
    ) as raised:
        join.check(uneven, JoinOptions("10.0.0.9"))
    assert "--replace" in raised.value.hint


def parse_with_voteless_node(node_count=2, has_device=True):
    """Parse `PROXMOX`, in which pve1 has been given `quorum_votes: 0`."""
    text = with_nodes(PROXMOX, node_count)
    if has_device:
        choice = choose_device(parse_cluster(text), forced=False)
        text = conf_edit.with_device(text, "10.0.0.9", choice)
    return parse_cluster(text.replace("quorum_votes: 1", "quorum_votes: 0", 1))


def get_hint_without_quorum(config):
    """Return the hint of any task while all nodes are members, but have no quorum."""
    members = dict.fromkeys(node.node_id for node in config.nodes)
    quorum = QuorumStatus(1, False, 2, 1, 2, members, device_votes=None)
    with pytest.raises(UserError, match="has no quorum") as raised:
        check_membership(config, quorum, "pve1")
    return raised.value.hint


def test_voteless_node_gets_command_that_regains_quorum():
    config = parse_with_voteless_node()
    with pytest.raises(ConfError, match="does not start") as raised:
        join.check(config, JoinOptions("10.0.0.9"))

    assert "run `corosync-quorumtool -n 1 -v 1` while all nodes are up" in raised.value.hint
    assert get_hint_without_quorum(config) == raised.value.hint


@pytest.mark.parametrize(
    "options", [{"has_device": False}, {"node_count": 4}], ids=["no device", "four nodes"]
)
def test_other_clusters_are_not_told_to_add_a_vote(options):
    """Without a device, Corosync accepts the command during a split."""
    assert "-v 1" not in get_hint_without_quorum(parse_with_voteless_node(**options))


@pytest.mark.parametrize(
    "text", [UNEVEN, with_nodes(PROXMOX, 3)], ids=["uneven votes", "three nodes"]
)
def test_replacing_certificates_keeps_working_device(text):
    """After a key theft, a cluster must be able to replace the key without --force."""
    device = choose_device(parse_cluster(text), forced=True)
    config = parse_cluster(conf_edit.with_device(text, "10.0.0.9", device))

    choice = join.check(config, JoinOptions("10.0.0.9", replace_device=True))

    assert choice == DeviceChoice("lms", device.votes, device.writes_votes, warning=None)


def parse_with_device(node_count, device):
    return parse_cluster(conf_edit.with_device(with_nodes(PROXMOX, node_count), "10.0.0.8", device))


@pytest.mark.parametrize("forced", [False, True])
@pytest.mark.parametrize(
    ("node_count", "device"),
    [
        (4, DeviceChoice("lms", 3, writes_votes=False, warning=None)),
        (4, DeviceChoice("lms", 2, writes_votes=True, warning=None)),
        (2, DeviceChoice("lms", 1, writes_votes=False, warning=None)),
        (2, DeviceChoice("2nodelms", 1, writes_votes=True, warning=None)),
    ],
)
def test_switching_over_keeps_algorithm_and_votes(node_count, device, forced):
    config = parse_with_device(node_count, device)

    assert choose_device(config, forced) == device


@pytest.mark.parametrize(
    ("node_count", "algorithm", "votes"), [(4, "2nodelms", 1), (2, "lms", 2), (4, "ffsplit", 3)]
)
def test_change_of_unsuitable_device_is_described(node_count, algorithm, votes):
    config = parse_with_device(node_count, DeviceChoice(algorithm, votes, True, None))

    choice = choose_device(config, forced=False)

    assert (choice.algorithm, choice.votes) == ("ffsplit", 1)
    text = cluster.describe_device_change(config, choice)
    assert (f"from {algorithm} to" in text) == (algorithm != "ffsplit")
    assert (f"from {votes} to 1" in text) == (votes != 1)


def test_single_node_gets_no_device():
    start = PROXMOX.index("  node {\n    name: pve2")
    end = PROXMOX.index("}\n\nquorum")
    without_pve2 = parse_cluster(PROXMOX[:start] + PROXMOX[end:])

    with pytest.raises(ConfError, match="only one node"):
        choose_device(without_pve2, forced=True)


@pytest.mark.parametrize("key", cluster.INCOMPATIBLE_QUORUM_OPTIONS)
def test_incompatible_quorum_option_is_rejected(key):
    config = parse_with_quorum_options(f"{key}: 1")

    with pytest.raises(ConfError, match=f"cannot use a device together with {key}"):
        choose_device(config, forced=True)


@pytest.mark.parametrize("key", cluster.INCOMPATIBLE_QUORUM_OPTIONS)
def test_disabled_incompatible_option_is_accepted(key):
    config = parse_with_quorum_options(f"{key}: 0")

    assert choose_device(config, forced=False).votes == 1


def test_all_incompatible_options_are_listed_at_once():
    """Each restart of Corosync costs quorum."""
    config = parse_with_quorum_options("last_man_standing: 1", "auto_tie_breaker: 1")

    with pytest.raises(ConfError) as raised:
        choose_device(config, forced=True)

    advice = "remove last_man_standing and auto_tie_breaker from the quorum section"
    assert advice in raised.value.hint


@pytest.mark.parametrize("timeout_ms", [1_250, 10_000, 120_000])
def test_timeout_within_bounds_is_accepted(timeout_ms):
    cluster.check_timeout(timeout_ms)


@pytest.mark.parametrize("timeout_ms", [-1, 0, 1_249, 120_001])
def test_timeout_out_of_bounds_is_rejected(timeout_ms):
    with pytest.raises(ConfError, match="not possible"):
        cluster.check_timeout(timeout_ms)
