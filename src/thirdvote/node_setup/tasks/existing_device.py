"""Repair the device of a cluster that already uses this arbitrator.

This is needed after a node was reinstalled, a daemon was stopped, or a run was killed near its
end. No certificate is issued: nodes that lack it get a copy from another node.
"""

from __future__ import annotations

from functools import partial

from thirdvote.core.portable.bootstrap_command import TUNE_HINT
from thirdvote.core.portable.quorum_device import DEFAULT_SYNC_TIMEOUT_MS
from thirdvote.errors import UserError
from thirdvote.node_setup.conf import conf_edit
from thirdvote.node_setup.conf.cluster import ConfiguredDevice
from thirdvote.node_setup.execution.host import Host, filter_hosts, map_hosts
from thirdvote.node_setup.execution.steps import SetupStep
from thirdvote.node_setup.nodes import certificates, journal, sbd
from thirdvote.node_setup.nodes.device_status import is_connected
from thirdvote.node_setup.nodes.journal import JournalEntry
from thirdvote.node_setup.nodes.network_path import check_vote_port
from thirdvote.node_setup.nodes.running_cluster import query_quorum
from thirdvote.node_setup.tasks import manual_steps
from thirdvote.node_setup.tasks.conf_change import ConfChange
from thirdvote.node_setup.tasks.join_common import JoinContext

# How long to wait for a daemon to connect. It retries every 8 s.
CONNECT_TIMEOUT_S = 10.0


class ExistingDevice:
    """Plans a join that only adds what is missing. It has the same interface as `NewDevice`.

    Call `probe_certificates` first. If that returns False, a repair is impossible, and the cluster
    needs a `NewDevice`. Otherwise call `prepare`, and then `steps`. Depending on what is missing,
    the steps copy the certificate, rewrite and reload corosync.conf, and start or restart daemons.
    """

    summary = "This adds what is missing, and leaves the rest as it is."
    is_late_for_sbd = False

    def __init__(
        self, join: JoinContext, device: ConfiguredDevice, running_hosts: list[Host]
    ) -> None:
        self.port = device.port
        self.algorithm = device.algorithm
        self._join = join
        self._context = join.context
        self._cluster = join.context.cluster
        self._device = device
        # The nodes whose daemon is running.
        self._running_hosts = running_hosts
        self._certificate_archive = b""

        hosts = self._cluster.hosts
        # The nodes that get a copy of the certificate. `prepare` adds those with an outdated one.
        self._hosts_to_repair = filter_hosts(
            hosts, lambda host: not certificates.has_certificate(host)
        )
        self._needs_conf_change = self._cluster.is_half_written or not all(
            map_hosts(hosts, join.is_applied)
        )
        # `join.check` has made sure that a --timeout is the one in effect. But the file may not
        # show that it is the user's choice, and `tune` would then replace it.
        chosen_ms = conf_edit.find_chosen_timeout_ms(self._cluster.conf_text)
        self._records_choice = join.options.timeout_ms not in (None, chosen_ms)

    @property
    def votes(self) -> int:
        return self._cluster.config.device_votes

    @property
    def advice(self) -> str:
        """A hint to run `tune`, or "" if the cluster already sets a timeout.

        It is appended to a sentence, so it starts with that sentence's full stop.
        """
        if self._device.timeout_ms or self._records_choice:
            return ""
        return f". For a shorter wait after a power cut, {TUNE_HINT}"

    @property
    def journal_entry(self) -> JournalEntry:
        previous = self._cluster.journal_entry
        receipt = previous.receipt if previous else ""
        return JournalEntry(journal.COPY, self._join.options.host, receipt)

    def probe_certificates(self) -> bool:
        """Return whether the existing certificate can be reused.

        It can if a running daemon connects with it. If no daemon is running, all nodes must have
        a certificate, and the first must trust the arbitrator's CA. This may print a message and
        wait for a daemon to connect.
        """
        candidates = [host for host in self._running_hosts if host not in self._hosts_to_repair]

        def is_any_connected() -> bool:
            return any(map_hosts(candidates, is_connected))

        if candidates:
            if not is_any_connected():
                self._context.print_line(
                    "the device runs, but it is not connected to the arbitrator: "
                    "waiting for its next try"
                )
            if self._context.interruption.wait(is_any_connected, CONNECT_TIMEOUT_S):
                return True
        if self._running_hosts or self._hosts_to_repair:
            return False
        # No daemon is running, so we can only check that a node trusts the arbitrator's CA.
        return certificates.trusts_authority(
            self._cluster.hosts[0], self._join.enrolment.fetch_authority()
        )

    def prepare(self) -> list[str]:
        """Run the remaining checks, and return the diff of corosync.conf."""
        self._check_sbd()
        self._hosts_to_repair += self._find_stale_certificates()
        check_vote_port(self._hosts_to_repair, self._join.options.host, self._device.port)
        previous = self._cluster.journal_entry
        if previous is not None and previous.receipt:
            self._join.enrolment.resume(previous.receipt)
        text = self._cluster.conf_text
        return conf_edit.unified_diff(text, self._edit_conf(text), self._cluster.conf_path)

    def _edit_conf(self, text: str) -> str:
        if not self._records_choice:
            return text
        timeouts = conf_edit.Timeouts(self._join.options.timeout_ms, is_chosen=True)
        return conf_edit.with_timeouts(text, timeouts)

    def _find_stale_certificates(self) -> list[Host]:
        """Return the disconnected nodes whose certificate differs from a connected node's.

        Their files may have been restored from an old backup.
        """
        connected = filter_hosts(self._running_hosts, is_connected)
        connected = [host for host in connected if host not in self._hosts_to_repair]
        if not connected:
            return []
        accepted = certificates.read_certificate(connected[0])
        suspects = [
            host
            for host in self._cluster.hosts
            if host not in connected and host not in self._hosts_to_repair
        ]
        return filter_hosts(suspects, lambda host: certificates.read_certificate(host) != accepted)

    def _check_sbd(self) -> None:
        """Raise `UserError` if the device would make SBD, Pacemaker's watchdog, reset a node."""
        sync_ms = self._device.sync_timeout_ms or DEFAULT_SYNC_TIMEOUT_MS
        hosts = self._cluster.hosts
        conflict = sbd.describe_conflict(sbd.find_configs(hosts), sync_ms)
        if conflict is None:
            return
        danger, remedy = conflict
        # `tune` refuses to run while a node lacks the vote.
        if all(quorum.has_device_vote for quorum in map_hosts(hosts, query_quorum)):
            raise UserError(danger, f"to set the timeouts that it needs, {TUNE_HINT}")
        raise UserError(danger, f"{remedy}. Then try again")

    def steps(self) -> list[SetupStep]:
        """Return the repair steps, or [] if nothing is missing and all nodes have the vote."""
        join = self._join
        hosts = self._cluster.hosts
        hosts_to_start = [host for host in hosts if self._needs_start(host)]
        writes_conf = self._needs_conf_change or self._records_choice
        if not (hosts_to_start or writes_conf) and self._cluster.journal_entry is None:
            quorums = map_hosts(hosts, query_quorum)
            if all(quorum.has_device_vote for quorum in quorums):
                return []

        manual = manual_steps.for_repair(self._cluster, self._read_files_for_manual_nodes)
        change = ConfChange(self._context, self._edit_conf, join.is_applied, manual)
        members = query_quorum(hosts[0]).members
        needs_manual_steps = writes_conf or not all(
            members[node.node_id].has_device_vote for node in self._cluster.manual_nodes
        )

        steps = [join.restart_on_undo_step()]
        if self._hosts_to_repair:
            steps += self._copy_steps()
        if writes_conf:
            steps += change.steps()  # These include the manual steps.
        elif needs_manual_steps:
            steps += manual_steps.build_steps(self._context, manual, conf_text=None)
        steps += [join.stop_step(host) for host in hosts_to_start if host in self._running_hosts]
        steps += [join.start_step(host) for host in hosts_to_start]
        if needs_manual_steps:
            steps.append(manual_steps.start_step(self._context))
        return steps + join.final_steps(self.journal_entry, self._device.votes)

    def _needs_start(self, host: Host) -> bool:
        if self._needs_conf_change or host in self._hosts_to_repair:
            return True
        return host not in self._running_hosts or not self._context.services.is_enabled(host)

    def _choose_source(self) -> Host:
        """Return a node to copy the certificate from, preferably one that is connected."""
        candidates = [host for host in self._cluster.hosts if host not in self._hosts_to_repair]
        for host in candidates:
            if host in self._running_hosts and is_connected(host):
                return host
        return candidates[0]

    def _read_files_for_manual_nodes(self) -> dict[str, bytes]:
        return {manual_steps.ARCHIVE_FILE: certificates.create_archive(self._choose_source())}

    def _copy_steps(self) -> list[SetupStep]:
        """Return the steps that copy the certificate and key to the nodes that need them."""
        source = self._choose_source()

        def read_archive() -> None:
            self._certificate_archive = certificates.create_archive(source)

        def install_archive(host: Host) -> None:
            certificates.extract_archive(host, self._certificate_archive)

        steps = [SetupStep(f"{source.name}: read the cluster's certificate and key", read_archive)]
        for host in self._hosts_to_repair:
            install = partial(install_archive, host)
            steps.append(certificates.install_step(host, "install certificate and key", install))
        return steps
