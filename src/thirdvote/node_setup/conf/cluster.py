"""Model a cluster as corosync.conf describes it, and choose a quorum device for it.

The *device* is the `quorum.device` section, through which the cluster counts the arbitrator's vote.
We choose one of two algorithms for it. With *ffsplit* (fifty-fifty split), it has one vote, which
breaks the tie between two halves. With *lms* (last man standing), it has by default one vote less
than all nodes together, so that a single node can stay quorate.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Collection
from dataclasses import dataclass

from thirdvote.core.portable.bootstrap_command import REMOVE_HINT
from thirdvote.core.portable.fault_tolerance import (
    FFSPLIT,
    LMS,
    VoteCount,
    cap_at_one_vote,
    lms_votes,
    recommend_device,
)
from thirdvote.core.portable.grammar import has_or_have
from thirdvote.core.portable.outlook import NO_RISKS
from thirdvote.core.portable.parsing import parse_int_in_range
from thirdvote.core.portable.quorum_device import (
    DEFAULT_TOKEN_MS,
    MIN_DEVICE_TIMEOUT_MS,
    TOKEN_COEFFICIENT_MS,
    VOTE_PORT,
    can_lose_several_nodes,
    effective_token_ms,
)
from thirdvote.core.portable.quoting import format_command
from thirdvote.node_setup.conf.corosync_conf import ConfError, ConfigDocument, ConfigMap

MAX_LINKS = 8

# The range of quorum.device.timeout. The device's heartbeat interval is 0.8 of its timeout, and
# the arbitrator accepts no interval below 1 s.
MIN_TIMEOUT_MS = MIN_DEVICE_TIMEOUT_MS
MAX_TIMEOUT_MS = 120_000

# How to apply a setting that Corosync reads only at startup.
ROLLING_RESTART_HINT = (
    "on all nodes, one after the other: systemctl restart corosync. A cluster of two nodes has "
    "no quorum meanwhile, so with Pacemaker, stop the whole cluster first, and start it afterwards"
)

# Corosync does not start with a device and one of these options, and they cannot be changed while
# it runs. See votequorum(5).
INCOMPATIBLE_QUORUM_OPTIONS = ("last_man_standing", "auto_tie_breaker", "allow_downscale")

# Keys that may differ between the nodes of a cluster: logging, the programs that a node runs, and
# its `bindnetaddr`, which Corosync replaces with the address in the node list.
_NODE_LOCAL_KEY_RE = re.compile(
    r"(?:logging|system|uidgid|resources|pload|quorum\.device\.heuristics)\..*"
    r"|totem\.(?:nodeid|keyfile|interface\.\d+\.bindnetaddr)"
)


@dataclass(frozen=True, slots=True)
class ConfiguredNode:
    """An entry of the node list."""

    node_id: int
    name: str | None
    # ring0_addr, ring1_addr and so on. There is at least one.
    addresses: tuple[str, ...]
    votes: int

    @property
    def label(self) -> str:
        return self.name or self.addresses[0]


@dataclass(frozen=True, slots=True)
class ConfiguredDevice:
    """The `quorum.device` section. A value of None means that the key is not set."""

    model: str
    host: str | None
    port: int
    votes: int | None
    # If a timeout is not set, Corosync's default applies.
    timeout_ms: int | None = None
    sync_timeout_ms: int | None = None
    algorithm: str = FFSPLIT

    @property
    def location(self) -> str:
        """The arbitrator's address, or else a description of the device, for messages."""
        return self.host or f"a device with the model {self.model!r}"


@dataclass(frozen=True, slots=True)
class ConfiguredCluster:
    """The settings in corosync.conf that affect quorum."""

    name: str
    nodes: tuple[ConfiguredNode, ...]
    # totem.config_version. If it is not set, Corosync does not compare versions.
    version: int | None
    device: ConfiguredDevice | None
    two_node: bool
    # If this is not set, Corosync adds up the votes.
    expected_votes: int | None
    # The options in `INCOMPATIBLE_QUORUM_OPTIONS` that are enabled.
    incompatible_options: tuple[str, ...]

    @property
    def name_in_certificate(self) -> str:
        """The name that the arbitrator uses. Bytes that are not UTF-8 are escaped, as in \\xfc."""
        return self.name.encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace")

    @property
    def node_votes(self) -> int:
        return sum(node.votes for node in self.nodes)

    @property
    def device_votes(self) -> int:
        if self.device is None:
            return 0
        return lms_votes(self.node_votes) if self.device.votes is None else self.device.votes

    @property
    def votes(self) -> VoteCount:
        """The votes as Corosync counts them once all nodes have seen each other."""
        # Corosync raises expected_votes if the members have more votes than that.
        expected = max(self.expected_votes or 0, self.node_votes + self.device_votes)
        two_node = self.two_node and self.device is None
        algorithm = self.device.algorithm if self.device is not None else ""
        node_votes = {node.node_id: node.votes for node in self.nodes}
        return VoteCount(node_votes, self.device_votes, algorithm, two_node, expected)

    @property
    def may_move_vote_after_multi_loss(self) -> bool:
        """Whether the arbitrator's vote may have to move after several nodes fail at once."""
        algorithm = self.device.algorithm if self.device is not None else FFSPLIT
        return can_lose_several_nodes(len(self.nodes), algorithm)

    def format_alternatives(self, node_ids: Collection[int]) -> str:
        """Format nodes as alternatives, such as "pve1 or pve2"."""
        return " or ".join(node.label for node in self.nodes if node.node_id in node_ids)

    def get_node(self, node_id: int) -> ConfiguredNode:
        """Return the node with this ID, or raise `ConfError`."""
        for node in self.nodes:
            if node.node_id == node_id:
                return node
        raise ConfError(
            f"node {node_id} runs, but it is not in corosync.conf",
            "reload the file first: corosync-cfgtool -R",
        )


def parse_cluster(text: str) -> ConfiguredCluster:
    """Parse corosync.conf. Raise `ConfError` if it is invalid or cannot support a device."""
    return build_cluster(ConfigDocument(text))


def build_cluster(conf: ConfigMap) -> ConfiguredCluster:
    """Build the model from Corosync's settings. Raise `ConfError` if they rule out a device."""
    name = conf.value("totem.cluster_name")
    if not name:
        hint = f"set totem.cluster_name, then {ROLLING_RESTART_HINT}"
        raise ConfError("corosync.conf gives the cluster no name, which a device needs", hint)

    provider = conf.value("quorum.provider")
    if provider != "corosync_votequorum":
        hint = f"set quorum.provider: corosync_votequorum, then {ROLLING_RESTART_HINT}"
        if provider is None:
            reason = "there is no quorum.provider"
        else:
            reason = f"quorum.provider is {provider!r}, not corosync_votequorum"
        raise ConfError(f"Corosync does not count votes in this cluster: {reason}", hint)

    version = conf.value("totem.config_version")
    if version is not None and not version.isdigit():
        # Corosync 3.1 crashes on such a value instead of reporting the line.
        raise ConfError(
            f"totem.config_version in corosync.conf is {version!r}, not a number",
            "correct it on all nodes before any reload",
        )

    incompatible = [key for key in INCOMPATIBLE_QUORUM_OPTIONS if conf.number(f"quorum.{key}")]
    return ConfiguredCluster(
        name=name,
        nodes=_require_nodes(conf),
        version=conf.number("totem.config_version"),
        device=parse_device(conf),
        two_node=bool(conf.number("quorum.two_node")),
        expected_votes=conf.number("quorum.expected_votes") or None,
        incompatible_options=tuple(incompatible),
    )


def parse_nodes(conf: ConfigMap) -> tuple[ConfiguredNode, ...]:
    """Return the nodes in file order, skipping those without an address or an ID."""
    nodes = (_parse_node(conf, position) for position in conf.node_positions())
    return tuple(node for node in nodes if node is not None)


def _require_nodes(conf: ConfigMap) -> tuple[ConfiguredNode, ...]:
    """Return the nodes. Raise `ConfError` if there are none, or an entry is incomplete."""
    positions = conf.node_positions()
    if not positions:
        hint = "a device needs nodelist { node { ring0_addr, nodeid } … } in corosync.conf"
        raise ConfError("corosync.conf has no node list", hint)
    nodes = []
    for position in positions:
        node = _parse_node(conf, position)
        if node is None:
            label = _label_incomplete_node(conf, position)
            hint = "give each node its address and its own number: nodeid: 1, nodeid: 2 and so on"
            raise ConfError(
                f"the node {label} in corosync.conf has no ring0_addr or no nodeid", hint
            )
        nodes.append(node)
    return tuple(nodes)


def _label_incomplete_node(conf: ConfigMap, position: int) -> str:
    """Return the node's name, address or ID, or else a text such as "2 in the list"."""
    for key in ("name", "ring0_addr", "nodeid"):
        value = conf.value(f"nodelist.node.{position}.{key}")
        if value:
            return value
    return f"{position + 1} in the list"


def _parse_node(conf: ConfigMap, position: int) -> ConfiguredNode | None:
    prefix = f"nodelist.node.{position}."
    links = [conf.value(f"{prefix}ring{link}_addr") for link in range(MAX_LINKS)]
    addresses = tuple(address for address in links if address)
    if not addresses:
        return None
    node_id = _resolve_node_id(conf, position)
    if not node_id:
        return None
    name = conf.value(f"{prefix}name")
    votes = conf.number(f"{prefix}quorum_votes")
    return ConfiguredNode(node_id, name, addresses, 1 if votes is None else votes)


def _resolve_node_id(conf: ConfigMap, position: int) -> int | None:
    """Return the ID of a node, or None if it has none. This may need a DNS lookup."""
    prefix = f"nodelist.node.{position}."
    node_id = conf.number(f"{prefix}nodeid")
    if node_id or conf.value("totem.transport") not in ("udp", "udpu"):
        return node_id or None

    # With these transports, Corosync derives a missing ID from the node's IPv4 address.
    try:
        address = socket.gethostbyname(conf.value(f"{prefix}ring0_addr") or "")
    except (OSError, UnicodeError):
        return None
    node_id = int.from_bytes(socket.inet_aton(address), "big")
    if conf.value("totem.clear_node_high_bit") == "yes":
        node_id &= 0x7FFFFFFF
    return node_id


def calculate_token_ms(conf: ConfigMap) -> int:
    """Return the token timeout that Corosync calculates from these settings."""
    coefficient = conf.number("totem.token_coefficient")
    return effective_token_ms(
        len(conf.node_positions()),
        conf.number("totem.token") or DEFAULT_TOKEN_MS,
        TOKEN_COEFFICIENT_MS if coefficient is None else coefficient,
    )


def parse_device(conf: ConfigMap) -> ConfiguredDevice | None:
    """Return the configured quorum device, or None if there is none."""
    if not conf.has_section("quorum.device"):
        return None
    return ConfiguredDevice(
        model=conf.value("quorum.device.model") or "",
        host=conf.value("quorum.device.net.host"),
        port=parse_int_in_range(conf.value("quorum.device.net.port") or "", 1, 65_535) or VOTE_PORT,
        votes=conf.number("quorum.device.votes"),
        timeout_ms=conf.number("quorum.device.timeout"),
        sync_timeout_ms=conf.number("quorum.device.sync_timeout"),
        algorithm=conf.value("quorum.device.net.algorithm") or FFSPLIT,
    )


def find_differing_keys(first_text: str, second_text: str) -> list[str]:
    """Return the keys that differ between the corosync.conf files of two nodes.

    Node-local settings and the order of the nodes are ignored.

    Raises:
        ConfError: If a file cannot be parsed.
    """
    first = _cluster_wide_settings(ConfigDocument(first_text))
    second = _cluster_wide_settings(ConfigDocument(second_text))
    return sorted(key for key in first.keys() | second.keys() if first.get(key) != second.get(key))


def _cluster_wide_settings(document: ConfigDocument) -> dict[str, int | str]:
    """Return the settings that all nodes must share, with nodes keyed by ID, not by position."""
    node_ids = {
        str(position): _resolve_node_id(document, position)
        for position in document.node_positions()
    }
    settings: dict[str, int | str] = {}
    for key, value in document.keys.items():
        if key.startswith("nodelist.node."):
            _, _, position, name = key.split(".", 3)
            settings[f"nodelist.node {node_ids[position] or position}: {name}"] = value
        # Without a node list, even the node-local keys are compared.
        elif not (node_ids and _NODE_LOCAL_KEY_RE.fullmatch(key)):
            settings[key] = value
    return settings


@dataclass(frozen=True, slots=True)
class DeviceChoice:
    """The device to configure, and a warning for the user if it has drawbacks."""

    algorithm: str
    votes: int
    # Whether to write quorum.device.votes. With lms, Corosync can usually calculate it.
    writes_votes: bool
    warning: str | None


def choose_device(config: ConfiguredCluster, forced: bool) -> DeviceChoice:
    """Choose the algorithm and the votes of the cluster's device.

    The first of these that applies is used:

    1. The existing device, if it uses lms or 2nodelms and still suits the nodes.
    2. A device with one vote, if the nodes have an even number of votes and it helps them survive
       a failure. It uses ffsplit if each node has one vote, and otherwise lms.
    3. Any other existing device, unless `forced` is set or the nodes' votes keep it from starting.
    4. An lms device with a warning, if `forced` is set.

    Raises:
        ConfError: If a device is impossible, or would do more harm than good and is not `forced`.
    """
    if config.incompatible_options:
        keys = " and ".join(config.incompatible_options)
        hint = f"remove {keys} from the quorum section, then {ROLLING_RESTART_HINT}"
        raise ConfError(f"Corosync cannot use a device together with {keys}", hint)
    if len(config.nodes) == 1:
        raise ConfError(
            "this cluster has only one node, so there is nothing to decide",
            "join when it has a second node",
        )

    if _has_usable_lms_device(config):
        return _keep_device(config)
    suitable = recommend_device(config.votes.nodes)
    if suitable is not None:
        return DeviceChoice(suitable.algorithm, suitable.device, writes_votes=True, warning=None)
    if config.device is not None and not forced and not explain_ffsplit_failure(config):
        # Keep an existing device even if we would not choose it. It may only need new certificates.
        return _keep_device(config)
    return _choose_lms_device(config, forced)


def _has_usable_lms_device(config: ConfiguredCluster) -> bool:
    """Return whether the cluster has chosen lms or 2nodelms, with votes that fit its nodes."""
    if config.device is None:
        return False
    algorithms = (LMS, "2nodelms") if len(config.nodes) == 2 else (LMS,)
    # With more votes, even all nodes together would lack quorum without the arbitrator.
    has_fitting_votes = 0 < config.device_votes <= lms_votes(config.node_votes)
    return config.device.algorithm in algorithms and has_fitting_votes


def _keep_device(config: ConfiguredCluster) -> DeviceChoice:
    assert config.device is not None
    # Votes that Corosync calculates stay unset, so that they still follow the number of nodes.
    writes_votes = config.device.votes is not None or config.expected_votes is not None
    return DeviceChoice(config.device.algorithm, config.device_votes, writes_votes, warning=None)


def describe_device_change(config: ConfiguredCluster, choice: DeviceChoice) -> str:
    """Return how `choice` changes the algorithm or votes of an existing device, or ""."""
    if config.device is None:
        return ""
    changes = []
    if config.device.algorithm != choice.algorithm:
        changes.append(f"algorithm changes from {config.device.algorithm} to {choice.algorithm}")
    if config.device_votes != choice.votes:
        changes.append(f"votes change from {config.device_votes} to {choice.votes}")
    return f"the device's {', and its '.join(changes)}" if changes else ""


def _choose_lms_device(config: ConfiguredCluster, forced: bool) -> DeviceChoice:
    """Fall back to lms if `forced`. Otherwise raise a `ConfError` that explains the drawback.

    For three nodes with one vote each, the error reads: "the number of nodes, 3, is odd, so the
    cluster does not need an arbitrator. It survives the loss of 1 of its 3 nodes without one".
    """
    node_votes = config.votes.nodes
    weighted_nodes = [node for node in config.nodes if node.votes > 1]
    if not forced and recommend_device(cap_at_one_vote(node_votes)) is not None:
        names = " and ".join(node.label for node in weighted_nodes)
        raise ConfError(
            f"{names} {has_or_have(weighted_nodes)} more than one vote, "
            "so the arbitrator's vote would not help",
            f"while all nodes run, set quorum_votes: 1 for {names} in corosync.conf "
            "(on Proxmox VE: /etc/pve/corosync.conf), raise config_version, "
            "run `corosync-cfgtool -R`, and try again",
        )

    has_default_votes = set(node_votes.values()) == {1}
    if weighted_nodes:
        reason = "the votes of the nodes are uneven"
    else:
        qualifier = "" if has_default_votes else " with a vote"
        reason = f"the number of nodes{qualifier}, {config.node_votes}, is odd"
    device_votes = max(lms_votes(config.node_votes), 1)
    votes_text = "1 vote" if device_votes == 1 else f"{device_votes} votes"
    with_lms = VoteCount(node_votes, device_votes, LMS)
    depends_on_arbitrator = not with_lms.can_survive(node_votes, arbitrator=False)

    if forced:
        if depends_on_arbitrator:
            drawback = "The cluster loses quorum if the arbitrator fails"
        else:
            drawback = "While the arbitrator is down, the cluster cannot lose any node"
        return DeviceChoice(
            LMS,
            device_votes,
            writes_votes=not has_default_votes or config.expected_votes is not None,
            warning=f"{reason}, so the device has the algorithm lms and {votes_text}. {drawback}",
        )

    if not weighted_nodes and not depends_on_arbitrator:
        tolerated = VoteCount(node_votes).tolerated_failures()
        raise ConfError(
            f"{reason}, so the cluster does not need an arbitrator. "
            f"It {NO_RISKS.describe_share(tolerated, len(config.nodes))} without one",
            "with one, it could not lose any node while the arbitrator is down. "
            "To connect it anyway, add --force",
        )
    if depends_on_arbitrator:
        drawback = "the cluster would then lose quorum if the arbitrator fails"
    else:
        drawback = (
            "while the arbitrator is down, the cluster could then not lose any node, "
            "which it can now"
        )
    raise ConfError(
        f"{reason}, so a device would need the algorithm lms and {votes_text} of its own",
        f"{drawback}. To connect it anyway, add --force",
    )


def explain_ffsplit_failure(config: ConfiguredCluster) -> str:
    """Return why the nodes' votes keep an ffsplit device from starting, or "" if they do not.

    See corosync-qdevice(8).
    """
    offenders = [node for node in config.nodes if node.votes != 1]
    if config.device is None or config.device.algorithm != FFSPLIT or not offenders:
        return ""
    names = ", ".join(node.label for node in offenders)
    return (
        f"ffsplit needs one vote for each node, but {names} {has_or_have(offenders)} another number"
    )


def advise_on_voteless_node(config: ConfiguredCluster) -> str:
    """Return how to regain the quorum that `quorum_votes: 0` has cost an ffsplit cluster, or "".

    Without quorum, neither a task nor Proxmox VE can change corosync.conf, so the command changes
    only the running Corosync. Never advise it for a cluster without a device: only with one does
    Corosync refuse it during a split, when it would give both sides quorum.
    """
    voteless = [node for node in config.nodes if not node.votes]
    # With more than one vote left, the nodes still have quorum without the device.
    if not voteless or config.node_votes != 1 or not explain_ffsplit_failure(config):
        return ""
    node = voteless[0]
    command = format_command("corosync-quorumtool", "-n", node.node_id, "-v", 1)
    return (
        f"with quorum_votes: 0 for {node.label}, the device stops, and the cluster loses quorum. "
        f"To regain it, run `{command}` while all nodes are up and in contact. "
        "Then set quorum_votes: 1 in corosync.conf (on Proxmox VE: /etc/pve/corosync.conf), "
        "raise config_version, run `corosync-cfgtool -R`, and connect the cluster again. "
        f"Or, to keep the 0, disconnect the cluster: {REMOVE_HINT}"
    )


def check_timeout(timeout_ms: int) -> None:
    """Raise `ConfError` if `timeout_ms` is out of range for quorum.device.timeout."""
    if not MIN_TIMEOUT_MS <= timeout_ms <= MAX_TIMEOUT_MS:
        hint = f"choose {MIN_TIMEOUT_MS} to {MAX_TIMEOUT_MS} ms. Corosync's default is 10000"
        raise ConfError(f"a timeout of {timeout_ms} ms is not possible", hint)
