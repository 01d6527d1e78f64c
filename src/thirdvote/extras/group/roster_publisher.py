"""Publish this arbitrator's entry in the roster, from a background thread."""

from __future__ import annotations

import hashlib
import secrets
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from thirdvote import __version__
from thirdvote.certificates import paths
from thirdvote.common.children.dashboard_settings import DashboardSettings, has_notification_targets
from thirdvote.common.net.tcp import format_listen_address
from thirdvote.common.system.deployment import has_isolated_network
from thirdvote.common.system.formatting import format_iso
from thirdvote.core.portable.parsing import is_loopback
from thirdvote.core.portable.quoting import escape_unprintable
from thirdvote.core.settings import GROUP_STATE_FILE, OFF, Settings
from thirdvote.core.settings.etcd_url import EtcdUrl
from thirdvote.core.settings.options import parse_listen, specific_address
from thirdvote.extras.group.etcd import EtcdClient, EtcdError, UnansweredError
from thirdvote.extras.group.etcd_compaction import CompactionTracker
from thirdvote.extras.group.etcd_members import EtcdMemberMonitor
from thirdvote.extras.group.etcd_operations import KeyValue
from thirdvote.extras.group.identity import Identity
from thirdvote.extras.group.membership import ID_LENGTH
from thirdvote.extras.group.roster import REQUEST_TIMEOUT_S, Roster, stale_roster_error
from thirdvote.extras.group.roster_entry import (
    HEARTBEAT_INTERVAL_S,
    MAX_MISSED_HEARTBEATS,
    RosterEntry,
    delete_entry,
    entry_lease_id,
    write_entry,
)

# How long the first heartbeat waits to learn whether this arbitrator is fit to lead.
ELIGIBILITY_TIMEOUT_S = 3.0

# The reason why an arbitrator is unfit to lead is cut to this many characters.
MAX_OBSTACLE_LENGTH = 300


class RosterPublisher:
    """Rewrites this arbitrator's entry every few seconds, as a heartbeat.

    Between two heartbeats, its thread also compacts etcd's history and polls etcd's members. Other
    threads call the public methods and read the public attributes without a lock.

    `get_term` returns this arbitrator's term, or 0 on a standby. `get_obstacle` returns why it is
    unfit to lead, or an empty string.
    """

    def __init__(
        self,
        settings: Settings,
        url: EtcdUrl,
        name: str,
        identity: Identity,
        roster: Roster,
        get_term: Callable[[], int],
        get_obstacle: Callable[[], str] = lambda: "",
    ) -> None:
        self._settings = settings
        self._identity = identity
        self._roster = roster
        self._get_term = get_term
        self._get_obstacle = get_obstacle
        self._started_at = time.monotonic()

        # Written by the background thread.
        self._client = EtcdClient(url)
        self.etcd_members = EtcdMemberMonitor(url)
        self.compaction = CompactionTracker()
        self._entry = RosterEntry(
            name=name,
            version=__version__,
            address="",
            page="",
            started_at="",
            at=0.0,
            process=secrets.token_hex(8),
        )
        self._last_written: KeyValue | None = None
        # Why heartbeats fail although etcd responds. A full etcd can still report who leads.
        self.heartbeat_error: EtcdError | None = None
        self._rejected_count = 0

        # Set once it is known whether this arbitrator is fit to lead. The first heartbeat waits for
        # it, or an arbitrator in a restart loop would clear its reported obstacle each time.
        self.eligibility_known = threading.Event()
        self._wakeup = threading.Event()
        self._stop_requested = False
        # Whether the arbitrator stops for good, rather than to restart.
        self._is_final = False
        self._thread = threading.Thread(target=self._run, name="roster", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def request_heartbeat(self) -> None:
        """Send the next heartbeat now, for example because the leader has changed."""
        self._wakeup.set()

    def stop(self, is_final: bool) -> None:
        """Stop the thread, without waiting long for etcd. `is_final` is false for a restart."""
        self._is_final = is_final
        self._stop_requested = True
        self._identity.save_for_restart()
        self.eligibility_known.set()
        self._wakeup.set()
        if self._thread.ident is not None:
            self._thread.join(REQUEST_TIMEOUT_S)

    def _run(self) -> None:
        self.etcd_members.poll(self._client.write_s)
        self.eligibility_known.wait(ELIGIBILITY_TIMEOUT_S)
        while not self._stop_requested:
            self._heartbeat()
            self.etcd_members.poll(self._client.write_s)
            self._wakeup.wait(HEARTBEAT_INTERVAL_S)
            self._wakeup.clear()
        # Tell the others that this arbitrator has stopped, or why it is unfit to lead.
        if self._is_final or self._get_obstacle():
            with suppress(EtcdError):
                self._write(replace(self._entry, ended=self._is_final))
        self._client.close()
        self.etcd_members.close()

    def _heartbeat(self) -> None:
        """Write our entry, and remove what etcd no longer needs."""
        try:
            self._write(self._entry)
            self.heartbeat_error = None
            self._rejected_count = 0
            self._remove_replaced()
            if revision := self.compaction.advance(self._client.revision, time.monotonic()):
                self.compaction.compact(self._client, revision, time.monotonic(), REQUEST_TIMEOUT_S)
        except EtcdError as error:
            # Count only rejections. The election notices an unresponsive etcd sooner than we do.
            is_unanswered = isinstance(error, UnansweredError)
            self._rejected_count = 0 if is_unanswered else self._rejected_count + 1
            self.heartbeat_error = error if self._rejected_count >= MAX_MISSED_HEARTBEATS else None
        except Exception as error:
            # Keep the thread alive: a leader needs the roster to decide whether to step down.
            self.heartbeat_error = stale_roster_error(error)

    def _remove_replaced(self) -> None:
        """Delete replaced entries, which would reappear in the list when their successor is off."""
        for arbitrator_id in self._roster.replaced_ids:
            self._client.run(delete_entry(self._client.group, arbitrator_id), REQUEST_TIMEOUT_S)

    def _write(self, entry: RosterEntry) -> None:
        """Fill in the fields of `entry` that change over time, and write it to etcd."""
        if not entry.address and (host := self._advertised_address()):
            entry = replace(entry, address=format_listen_address(host, self._settings.vote_port))
            self._entry = entry
        # `Identity.renew` may replace these while the request is in flight.
        arbitrator_id = self._identity.id
        clone_detector = self._identity.clone_detector
        lease = entry_lease_id(arbitrator_id)
        dashboard_host = self.dashboard_host() or self._advertised_address()
        now = time.monotonic()
        unix_now = time.time()
        entry = replace(
            entry,
            page=_dashboard_url(self._settings, dashboard_host),
            authority=_authority_hash(Path(self._settings.data)),
            obstacle=escape_unprintable(self._get_obstacle())[:MAX_OBSTACLE_LENGTH],
            notifies=has_notification_targets(self._settings),
            # The clock may have been set since the start.
            started_at=format_iso(unix_now - (now - self._started_at)),
            at=unix_now,
            term=self._get_term(),
            reached=self._roster.step_down_timer.last_contact_unix_time(now, unix_now),
        )
        signer = self._roster.group_key.get_signer()
        operation = write_entry(
            self._client.group, arbitrator_id, lease, entry, signer, self._last_written
        )
        self._last_written, has_other_writer = self._client.run(operation, REQUEST_TIMEOUT_S)
        clone_detector.record_write(has_other_writer, time.monotonic())

    def dashboard_host(self) -> str:
        """Return this host's address if its dashboard needs it, otherwise an empty string.

        If the arbitrators share one name, that name would lead a browser to any of them. A
        dashboard with its own certificate has to keep the name anyway.
        """
        is_shared = any(
            other.entry.address == self._entry.address
            for other in self._roster.arbitrators
            if not other.is_local
        )
        return self.local_host() if is_shared and not self._settings.dashboard_certificate else ""

    def local_host(self) -> str:
        """Return the address from which we reach etcd, or "" if other hosts cannot use it."""
        address = _without_zone(self._client.local_address)
        return "" if is_loopback(address) or has_isolated_network() else address

    def _advertised_address(self) -> str:
        """Return where nodes can reach this arbitrator.

        That is the configured address, or else the one from which we reach etcd. If that is a
        loopback address, it is the host name.
        """
        settings = self._settings
        if configured := settings.enroll_address or specific_address(settings.listen_host):
            return configured
        address = self._client.local_address
        return self._entry.name if address and is_loopback(_without_zone(address)) else address


def _without_zone(address: str) -> str:
    """Remove the zone from an IPv6 address such as `fe80::1%eth0`."""
    return address.partition("%")[0]


def _dashboard_url(settings: Settings, default_host: str) -> str:
    """Return the dashboard's URL for other hosts, or an empty string if they cannot reach it."""
    if settings.dashboard == OFF:
        return ""
    if settings.dashboard_url:
        return settings.dashboard_url
    listen_host, port = parse_listen(settings.dashboard)
    host = listen_host or default_host
    if not host or is_loopback(host):
        return ""
    scheme = "https" if DashboardSettings.from_settings(settings).uses_tls else "http"
    return f"{scheme}://{format_listen_address(host, port)}"


def _authority_hash(data_dir: Path) -> str:
    """Return a short hash of the group's CA certificate, or an empty string if we lack it."""
    with suppress(OSError):
        # This raises until the shared files are synchronized. A CA before that is not the group's.
        (data_dir / GROUP_STATE_FILE).stat()
        certificate = paths.server_paths(data_dir).ca_certificate.read_bytes()
        return hashlib.sha256(certificate).hexdigest()[:ID_LENGTH]
    return ""
