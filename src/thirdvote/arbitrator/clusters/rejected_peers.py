"""Track rejected peers, so that an administrator can see them without reading the log.

A rejected node retries every few seconds. It is listed with its address and a hint until it joins,
or has been silent for `ENTRY_TTL_S`. A daemon whose heartbeat a limit rejects exits instead of
retrying, so a known node stays listed for that reason until it joins, or its cluster is removed.

Any host on the network can cause a rejection, and that should not raise an alarm. A peer is
therefore listed individually only if it has a certificate from our CA, has the address of a known
node, or names a cluster that may still trust a previous CA. Other peers are *unauthenticated*, and
are only counted.

Two exceptions cover an arbitrator that has lost data, and which its own nodes now reject:

* After a start with new keys, for example on an empty volume, no cluster is known. Until the first
  node joins, any cluster that rejects the server's certificate is listed, and it stays listed for
  as long as it retries.
* After an old copy of the data was restored, the clusters are known. A rejected peer that names one
  of them is listed until a node of that cluster joins.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple, TypeVar

from thirdvote.arbitrator.clusters.known_clusters import KnownClusters
from thirdvote.common.system.deployment import previous_data_hint
from thirdvote.core.model import cluster as models
from thirdvote.core.model.events import REJECTION_EVENTS, EventKind, LogEvent
from thirdvote.core.model.offers import Offer
from thirdvote.core.model.reasons import (
    REJECTED_BY_PEER,
    TLS_FAILURES,
    ReasonCode,
    free_text_reason,
)
from thirdvote.core.portable.quoting import escape_unprintable
from thirdvote.core.voting.snapshot import ReasonFormatter
from thirdvote.explain.phrases.reasons import find_remedy
from thirdvote.explain.phrases.rejections import ENROLMENT, VOTE, advise_reenrolment
from thirdvote.explain.rules.cluster_state import STATE_EVENTS
from thirdvote.types import LogLevel, strip_port, unmap_ipv4

# This is many times the retry interval of any node.
ENTRY_TTL_S = 180.0

# When a limit is reached, the peer that has been silent for longest is forgotten.
MAX_PEERS = 256
MAX_PEERS_PER_CLUSTER = 8
MAX_UNAUTHENTICATED_PEERS = 1_000

# Descriptions are truncated, because they may quote certificates and names.
MAX_TEXT_LENGTH = 1_000

# The events that the tracker and the records need. The others can occur for every message.
TRACKED_EVENTS = STATE_EVENTS | REJECTION_EVENTS | {EventKind.ENROLMENT, EventKind.REMOVED}

# Rejections that occur only for certificates that our CA has signed.
OWN_CA_REASONS = frozenset(
    {
        ReasonCode.CERTIFICATE_REVOKED,
        ReasonCode.CERTIFICATE_OUTDATED,
        ReasonCode.CERTIFICATE_EXPIRED,
        ReasonCode.CERTIFICATE_NOT_YET_VALID,
    }
)

# Rejections that may be caused by a wrong clock on this host.
CLOCK_DEPENDENT_REASONS = frozenset(
    {ReasonCode.CERTIFICATE_EXPIRED, ReasonCode.CERTIFICATE_NOT_YET_VALID}
)

# The host of an entry that stands for all of a cluster's nodes, whatever their address.
ANY_HOST = ""

KeyT = TypeVar("KeyT")


class _PeerKey(NamedTuple):
    cluster: str | None
    node: int | None
    host: str
    channel: str


@dataclass(frozen=True, slots=True)
class RejectedPeer:
    """A peer that was rejected one or more times."""

    # The most recent rejection.
    event: LogEvent
    # What the peer connected for: `VOTE` or `ENROLMENT`.
    channel: str
    # The monotonic times of the first and the most recent rejection.
    first_at: float
    last_at: float
    count: int

    def to_model(
        self, format_timestamp: Callable[[float], str], format_reason: ReasonFormatter
    ) -> models.Refused:
        """Convert the entry to its public model."""
        event = self.event
        reason = event.details.reason or free_text_reason(event.text)
        # These two only say that the peer was rejected, so show the underlying cause.
        is_wrapper = reason.code in (ReasonCode.ERROR_SENT, ReasonCode.CONNECTION_REFUSED)
        cause = reason.parts[0] if is_wrapper else reason
        remedy, offer = (event.hint, event.offer) if event.hint else find_remedy(reason)
        return models.Refused(
            address=strip_port(event.address),
            text=escape_unprintable(unmap_ipv4(format_reason(cause)))[:MAX_TEXT_LENGTH],
            why=cause.code,
            remedy=remedy,
            offer=offer,
            cluster=event.cluster,
            node=event.node,
            rival=None if event.rival is None else strip_port(event.rival),
            way=self.channel,
            since=format_timestamp(self.first_at),
            last=format_timestamp(self.last_at),
            count=self.count,
        )


def summarize_unauthenticated(
    peers: Sequence[RejectedPeer], format_timestamp: Callable[[float], str], latest: models.Refused
) -> models.Strangers:
    """Return the public summary of unauthenticated peers. There must be at least one."""
    return models.Strangers(
        count=sum(peer.count for peer in peers),
        addresses=len(peers),
        since=format_timestamp(min(peer.first_at for peer in peers)),
        latest=latest,
    )


class RejectionTracker:
    """Collects rejections from the event stream, using bounded time and memory.

    Attributes:
        refusal_count: The refused connections since the start. Few of them reach the history.
        tls_failure_count: Those among them whose cause is a handshake or a certificate.
    """

    def __init__(self, known: KnownClusters, is_removed: Callable[[str | None], bool]) -> None:
        self.refusal_count = 0
        self.tls_failure_count = 0
        self._known = known
        self._is_removed = is_removed
        # Both are ordered by the time of the latest rejection, oldest first.
        self._listed: OrderedDict[_PeerKey, RejectedPeer] = OrderedDict()
        self._unauthenticated_by_host: OrderedDict[str, RejectedPeer] = OrderedDict()

    def on_event(self, event: LogEvent, now: float, is_certified: bool) -> None:
        """Process one of the `TRACKED_EVENTS`.

        `is_certified` means that the peer has presented a certificate from our CA.
        """
        if event.event == EventKind.REFUSED:
            self.refusal_count += 1
            self.tls_failure_count += _get_reason_code(event) in TLS_FAILURES
        if event.event == EventKind.JOINED:
            self._on_joined(event)
        elif event.event == EventKind.ENROLMENT:
            self._on_enrolment_event(event, now)
        elif event.event in REJECTION_EVENTS:
            # A node that has joined stays connected after a protocol error.
            stays_connected = event.event == EventKind.PROTOCOL_ERROR and event.node is not None
            if not stays_connected:
                self._on_vote_rejection(event, now, is_certified)

    def list_peers(self, now: float) -> list[RejectedPeer]:
        """Drop expired entries, and return the listed peers in order of their first rejection."""
        for key, peer in list(self._listed.items()):
            if _has_expired(peer, now) and not self._awaits_restart(peer):
                del self._listed[key]
        return sorted(self._listed.values(), key=lambda peer: peer.first_at)

    def list_unauthenticated(self, now: float) -> list[RejectedPeer]:
        """Drop expired entries, and return the unauthenticated peers, most recent last."""
        peers = self._unauthenticated_by_host
        while peers and _has_expired(next(iter(peers.values())), now):
            peers.popitem(last=False)
        return list(peers.values())

    def proves_reachability(self, now: float) -> bool:
        """Return whether a listed peer was rejected for a reason other than our clock.

        That peer can reach us, and another arbitrator of the group would reject it too.
        """
        return any(
            _get_reason_code(peer.event) not in CLOCK_DEPENDENT_REASONS
            for peer in self.list_peers(now)
            if not _has_expired(peer, now)
        )

    def _awaits_restart(self, peer: RejectedPeer) -> bool:
        """Return whether the peer is a known node whose daemon has exited because of our limit."""
        event = peer.event
        reason = event.details.reason
        if reason is None or all(part.code != ReasonCode.HEARTBEAT_LIMIT for part in reason.parts):
            return False
        if self._is_removed(event.cluster):
            return False
        addresses = self._known.get_node_addresses(event.cluster)
        return strip_port(event.address) in addresses.values()

    def _on_joined(self, event: LogEvent) -> None:
        """Remove the entries that this node's success has made obsolete."""
        host = strip_port(event.address)
        for key, peer in list(self._listed.items()):
            if key.channel != VOTE or key.node not in (event.node, None):
                continue
            # The cluster's name is ignored for the same host, because it may have been renamed.
            is_same_host = strip_port(peer.event.address) == host
            is_cluster_wide = key.host == ANY_HOST and key.cluster == event.cluster
            if is_same_host or is_cluster_wide:
                del self._listed[key]
        self._unauthenticated_by_host.pop(host, None)

    def _on_enrolment_event(self, event: LogEvent, now: float) -> None:
        """List a failed enrolment, or clear the cluster's failures after a success."""
        # Only a peer with a password or a token gets far enough for the event to name a cluster.
        if event.cluster is None or event.address is None:
            return
        if event.level >= LogLevel.WARNING:
            self._add_to_list(event, now, ENROLMENT, strip_port(event.address))
            return
        for key in list(self._listed):
            if key.cluster == event.cluster and key.channel == ENROLMENT:
                del self._listed[key]

    def _on_vote_rejection(self, event: LogEvent, now: float, is_certified: bool) -> None:
        code = _get_reason_code(event)
        rejects_us = code in REJECTED_BY_PEER and event.cluster is not None
        if rejects_us and code is ReasonCode.SERVER_NOT_TRUSTED:
            hint, offer = self._advise_on_untrusted_ca(event.cluster or "")
            event = replace(event, hint=hint, offer=offer)

        host = strip_port(event.address)
        is_authenticated = is_certified or event.node is not None or code in OWN_CA_REASONS
        has_node_address = host in self._known.get_node_addresses(event.cluster).values()
        trusts_previous_ca = (
            rejects_us and event.cluster in self._known.credentials.stranded_clusters
        )
        is_recognized = is_authenticated or has_node_address or trusts_previous_ca
        if event.address is not None and is_recognized:
            self._add_to_list(event, now, VOTE, host)
        elif self._is_claim_plausible(event, rejects_us=rejects_us):
            self._add_to_list(event, now, VOTE, ANY_HOST)
        else:
            self._count_unauthenticated(event, now, host)

    def _is_claim_plausible(self, event: LogEvent, *, rejects_us: bool) -> bool:
        """Return whether an unauthenticated peer may belong to the cluster that it names.

        These are the two exceptions in the module docstring. `rejects_us` means that it was the
        peer that rejected the arbitrator or its certificate.
        """
        if event.cluster in self._known.credentials.last_use_by_cluster:
            return not self._known.get(event.cluster).has_joined
        if not rejects_us:
            return False
        is_already_listed = _PeerKey(event.cluster, event.node, ANY_HOST, VOTE) in self._listed
        return not self._known.has_joined or is_already_listed

    def _advise_on_untrusted_ca(self, cluster: str) -> tuple[str, Offer]:
        """Return the hint for a cluster that trusts our previous CA, or another arbitrator's."""
        credentials = self._known.credentials
        if credentials.was_replaced or cluster in credentials.stranded_clusters:
            return advise_reenrolment(cluster)
        alternatives = (
            f"its cluster knows an earlier arbitrator. {previous_data_hint()}. "
            "If it belongs to a group, let this one join that: `thirdvote enroll arbitrator` "
            "there. Otherwise restore a backup, or "
        )
        return advise_reenrolment(cluster, before=alternatives)

    def _add_to_list(self, event: LogEvent, now: float, channel: str, host: str) -> None:
        # A rejected connection can cause a second event when it closes. Count it only once.
        if event.node is None and any(
            _is_same_connection(event, peer) for peer in self._listed.values()
        ):
            return
        key = _PeerKey(event.cluster, event.node, host, channel)
        if key not in self._listed:
            self._evict_if_full(event.cluster)
        _count_rejection(self._listed, key, event, channel, now)

    def _count_unauthenticated(self, event: LogEvent, now: float, host: str) -> None:
        peers = self._unauthenticated_by_host
        if host in peers and _is_same_connection(event, peers[host]):
            return
        _count_rejection(peers, host, event, VOTE, now)
        if len(peers) > MAX_UNAUTHENTICATED_PEERS:
            peers.popitem(last=False)

    def _evict_if_full(self, cluster: str | None) -> None:
        cluster_keys = [key for key in self._listed if key.cluster == cluster]
        if len(cluster_keys) >= MAX_PEERS_PER_CLUSTER:
            del self._listed[cluster_keys[0]]
        elif len(self._listed) >= MAX_PEERS:
            self._listed.popitem(last=False)


def _get_reason_code(event: LogEvent) -> ReasonCode | None:
    reason = event.details.reason
    return None if reason is None else reason.code


def _is_same_connection(event: LogEvent, peer: RejectedPeer) -> bool:
    return event.connection is not None and event.connection == peer.event.connection


def _count_rejection(
    peers: OrderedDict[KeyT, RejectedPeer], key: KeyT, event: LogEvent, channel: str, now: float
) -> None:
    """Create or update the entry for `key`, and move it to the end."""
    previous = peers.pop(key, None)
    if previous is None or _has_expired(previous, now):
        peers[key] = RejectedPeer(event, channel, first_at=now, last_at=now, count=1)
    else:
        peers[key] = replace(previous, event=event, last_at=now, count=previous.count + 1)


def _has_expired(peer: RejectedPeer, now: float) -> bool:
    return peer.last_at < now - ENTRY_TTL_S
