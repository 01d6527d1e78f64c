"""The options, the arbitrator interface and the steps that `NewDevice` and `ExistingDevice` share.

A new certificate is provisional. If the join succeeds, the run *confirms* it, and the arbitrator
may revoke the cluster's older ones. If the join fails, the run revokes it. If the nodes have the
vote, but the run cannot tell with which certificate, it confirms it without any revocation.
A *receipt* is a secret that proves that a request comes from the run that obtained the certificate.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from http import HTTPStatus
from typing import Protocol

from thirdvote.core.portable.outlook import Outlook
from thirdvote.core.portable.parsing import (
    has_port,
    is_malformed_ipv4,
    parse_address,
    parse_duration_ms,
)
from thirdvote.core.portable.quorum_device import DEFAULT_TIMEOUT_MS
from thirdvote.core.portable.quoting import format_command, quoted
from thirdvote.core.portable.reported_timeouts import ReportedTimeouts
from thirdvote.errors import UsageError, UserError
from thirdvote.node_setup.conf.cluster import ConfiguredCluster, ConfiguredNode
from thirdvote.node_setup.enrol.token_enrolment import EnrolmentRejectedError
from thirdvote.node_setup.execution.host import QDEVICE_UNIT, Host
from thirdvote.node_setup.execution.steps import (
    FollowUpError,
    Interrupted,
    SetupStep,
    restart_on_undo_step,
)
from thirdvote.node_setup.failover import timeout_report
from thirdvote.node_setup.nodes import journal, node_files
from thirdvote.node_setup.nodes.device_status import (
    VOTE_TIMEOUT_S,
    describe_vote_wait,
    wait_for_vote,
)
from thirdvote.node_setup.nodes.journal import JournalEntry
from thirdvote.node_setup.nodes.running_cluster import read_cmap_value
from thirdvote.node_setup.tasks.context import SetupContext
from thirdvote.node_setup.tasks.failover_warnings import print_outlook

# `--timeout default` selects Corosync's default.
DEFAULT_TIMEOUT_WORD = "default"

# How long to wait for the vote if the user has to walk to another node.
MANUAL_STEP_TIMEOUT_S = 900.0


@dataclass(frozen=True, slots=True)
class JoinOptions:
    """The user's choices for a join."""

    # The address at which the nodes reach the arbitrator.
    host: str
    # None keeps the timeout in corosync.conf or, if there is none, chooses one.
    timeout_ms: int | None = None
    # Add a device even if it does more harm than good.
    force: bool = False
    # Replace an existing device and its certificates.
    replace_device: bool = False
    # Install corosync-qdevice on the nodes that lack it.
    install_packages: bool = False


class CertificateSource(Protocol):
    """The arbitrator's side of a join. All methods may raise `UserError`."""

    # Empty if the arbitrator needs no receipt.
    receipt: str
    # Whether `confirm_certificate` may revoke the cluster's older certificates.
    revokes_older: bool

    def resume(self, receipt: str) -> None:
        """Take over the certificate of a run that was killed."""

    def fetch_authority(self) -> str:
        """Return the verified certificate of the arbitrator's CA as PEM."""

    def vote_port(self, cluster_name: str) -> int:
        """Return the port for the daemons.

        This also checks that a certificate would be issued, without using up a token.
        """

    def request_certificate(self, cluster_name: str, request: bytes) -> str:
        """Have a request signed, and return the cluster's certificate as PEM."""

    def send_timeout_report(
        self, cluster_name: str, timeouts: ReportedTimeouts, nodes: Sequence[Host]
    ) -> Outlook:
        """Send a timeout report, with the certificate on `nodes`. Return the outlook."""

    def explain_rejection(self, cluster_name: str) -> tuple[str, str]:
        """Return why the arbitrator rejects the nodes, and a hint. Both are "" if it does not."""

    def nodes_by_certificate(
        self, cluster_name: str
    ) -> tuple[Collection[int], Collection[int]] | None:
        """Return the IDs of the nodes connected with the new certificate, and with an older one.

        Return None if the join need not check this.
        """

    def confirm_certificate(self, cluster_name: str, may_revoke: bool = True) -> str:
        """Report that the device works. Return advice for the user, or ""."""

    def revoke_certificate(self, cluster_name: str) -> str:
        """Revoke the new certificate, and return a message for the user."""


class JoinContext:
    """The state of one join, and the steps that start the daemons and verify the result."""

    def __init__(
        self, context: SetupContext, enrolment: CertificateSource, options: JoinOptions
    ) -> None:
        self.context = context
        self.enrolment = enrolment
        self.options = options
        self._cluster_name = context.cluster.config.name_in_certificate
        self._stopped_hosts: list[Host] = []
        # Whether there is a certificate to confirm.
        self._is_pending = False
        # Why a node may still depend on an older certificate, or "" if none does.
        self._doubt = ""

    def is_applied(self, host: Host) -> bool:
        """Return whether Corosync on the node is running with the arbitrator's address."""
        return read_cmap_value(host, "quorum.device.net.host") == self.options.host

    def restart_on_undo_step(self) -> SetupStep:
        """Return a step whose undo restarts the daemons that `stop_step` has stopped by then."""
        return restart_on_undo_step(
            self._stopped_hosts, self.context.services, self.context.print_line
        )

    def stop_step(self, host: Host) -> SetupStep:
        services = self.context.services

        def stop() -> None:
            self._stopped_hosts.append(host)
            services.stop(host)

        unit = services.unit(host)
        return SetupStep(f"{host.name}: stop {unit}, which still uses the old settings", stop)

    def start_step(self, host: Host) -> SetupStep:
        services = self.context.services
        unit = services.unit(host)
        return SetupStep(
            f"{host.name}: start {unit}, now and at each boot",
            partial(services.start, host),
            undo=partial(services.stop, host),
            undo_description=f"{host.name}: stop {unit}",
        )

    def final_steps(self, entry: JournalEntry, votes: int | None) -> list[SetupStep]:
        """Return the steps that follow the start of the daemons.

        They mark `entry` as started in each node's journal, wait until the nodes get `votes` votes
        from the device (None for any number), send the timeout report, and confirm the certificate
        if there is a new one. Once the wait has succeeded, nothing is undone any more.
        """
        cluster = self.context.cluster
        timeout_s = MANUAL_STEP_TIMEOUT_S if cluster.manual_nodes else VOTE_TIMEOUT_S
        started_entry = replace(entry, is_started=True)
        steps = [
            SetupStep(
                "",
                partial(journal.write_entry, host, started_entry),
                undo=partial(journal.write_entry, host, entry),
            )
            for host in cluster.hosts
        ]
        verify = partial(self._verify_join, entry, votes, timeout_s)
        steps.append(SetupStep(describe_vote_wait(cluster, timeout_s), verify))
        steps.append(self.report_step())
        steps.append(SetupStep("", self._confirm_certificate, is_final=True))
        return steps

    def report_step(self) -> SetupStep:
        """Return a step that sends the timeout report. A failure to send it is ignored."""
        cluster = self.context.cluster
        name = self._cluster_name

        def send_report() -> None:
            with suppress(UserError):
                timeouts = timeout_report.collect_timeouts(cluster)
                outlook = self.enrolment.send_timeout_report(name, timeouts, cluster.hosts)
                print_outlook(self.context, outlook)
                node_files.trigger_reports(cluster.hosts)

        return SetupStep("", send_report, is_final=True)

    def _verify_join(self, entry: JournalEntry, votes: int | None, timeout_s: float) -> None:
        context = self.context
        try:
            wait_for_vote(
                context.cluster.hosts, votes, context.services, context.interruption, timeout_s
            )
        except Interrupted:
            raise
        except UserError:
            self._raise_if_rejected()
            raise
        # In a repair, a receipt means that a killed run may have left its certificate unconfirmed.
        self._is_pending = entry.task == journal.JOIN or bool(entry.receipt)
        if self._is_pending:
            self._wait_for_new_certificate(timeout_s, is_resumed=entry.task != journal.JOIN)

    def _wait_for_new_certificate(self, timeout_s: float, *, is_resumed: bool) -> None:
        """Wait until all nodes use the new certificate, because confirming it revokes old ones.

        Raise `UserError` if a node is known to have failed. If that is unknown, set `_doubt`.
        """
        cluster = self.context.cluster
        outdated: list[ConfiguredNode] = []
        missing: list[ConfiguredNode] = []
        failure: UserError | None = None

        def is_settled() -> bool:
            nonlocal failure
            try:
                connected = self.enrolment.nodes_by_certificate(self._cluster_name)
            except UserError as error:
                failure = error
                # Other failures may pass, which is worth a wait if the revocation depends on it.
                return _is_receipt_refused(error) or not self.enrolment.revokes_older
            failure = None
            if connected is not None:
                with_new, with_old = connected
                # A manual node may connect later, unless it would find its certificate revoked.
                skipped = () if self.enrolment.revokes_older else cluster.manual_nodes
                awaited = [node for node in cluster.config.nodes if node not in skipped]
                outdated[:] = [node for node in cluster.config.nodes if node.node_id in with_old]
                missing[:] = [node for node in awaited if node.node_id not in with_new]
            return not outdated and not missing

        self.context.interruption.wait(is_settled, timeout_s)
        if failure is not None and is_resumed and _is_receipt_refused(failure):
            # The killed run has confirmed its certificate, or it had another token.
            self._is_pending = False
            self.context.print_line(
                "note: this run revokes no certificate. If `thirdvote ca list` on the arbitrator "
                "shows an older one, revoke it there with `thirdvote ca revoke SERIAL`"
            )
        elif failure is not None:
            self._doubt = str(failure)
        elif outdated:
            raise self._old_certificate_error(outdated[0])
        elif missing:
            self._raise_if_rejected()
            self._doubt = f"the arbitrator does not see {missing[0].label}"

    def _old_certificate_error(self, node: ConfiguredNode) -> UserError:
        hosts = [
            node_host.host
            for node_host in self.context.cluster.reachable_nodes
            if node_host.node == node
        ]
        unit = self.context.services.unit(hosts[0]) if hosts else QDEVICE_UNIT
        return UserError(
            f"{node.label} still shows the cluster's earlier certificate",
            f"a second {QDEVICE_UNIT}, started by hand, may be running there. "
            f"Run there: `pkill corosync-qdev; sleep 2; systemctl restart {unit}`. "
            "Then run the same command again here",
        )

    def _raise_if_rejected(self) -> None:
        """Raise `UserError` if the arbitrator rejects the nodes.

        The daemons are not told the reason, so this asks the arbitrator for it.
        """
        try:
            reason, hint = self.enrolment.explain_rejection(self._cluster_name)
        except UserError:
            return
        if reason:
            raise UserError(f"the arbitrator refuses this cluster: {reason}", hint or None)

    def _confirm_certificate(self) -> None:
        """Confirm the certificate, unless that could revoke one that a node still needs.

        Raises:
            FollowUpError: If older certificates were to be revoked, and may still be valid.
        """
        if not self._is_pending:
            return
        revokes_older = self.enrolment.revokes_older
        if self._doubt:
            problem = f"it is not known whether all nodes use the new certificate ({self._doubt})"
            if revokes_older:
                raise self._give_up_revocation(f"{problem}, so the older ones are still valid")
            self.context.print_line(
                f"warning: {problem}. Check `thirdvote status` on the arbitrator"
            )
        try:
            advice = self.enrolment.confirm_certificate(self._cluster_name)
        except UserError as error:
            problem = f"the arbitrator has not confirmed the new certificate ({error})"
            if revokes_older:
                # Only the response may have been lost.
                raise self._give_up_revocation(
                    f"{problem}, so the older ones may still be valid"
                ) from None
            self.context.print_line(f"warning: {problem}")
            return
        if advice:
            self.context.print_line(f"note: {advice}")

    def _give_up_revocation(self, problem: str) -> FollowUpError:
        """Spend the token without a revocation, and return the error for the user."""
        hint = (
            "on the arbitrator, check with `thirdvote ca list` that all nodes use the new "
            "certificate. Then revoke each older one with `thirdvote ca revoke SERIAL`. "
            f"Or {format_reconnect_hint(self.context.cluster.config)}"
        )
        try:
            self.enrolment.confirm_certificate(self._cluster_name, may_revoke=False)
        except UserError:
            hint += ". Do not repeat this command, whose token could revoke the new certificate"
        return FollowUpError(f"the nodes keep the new setup, but {problem}", hint)


def _is_receipt_refused(error: UserError) -> bool:
    return isinstance(error, EnrolmentRejectedError) and error.status == HTTPStatus.FORBIDDEN


def format_reconnect_hint(config: ConfiguredCluster) -> str:
    """Return how to connect a cluster again, with a new certificate."""
    # Adding --replace on the node is not enough, because the arbitrator has to allow it.
    command = format_command("thirdvote", "enroll", "open", "--cluster", config.name, "--replace")
    return f"run `{command}` on the arbitrator, and paste the command that it prints"


def parse_timeout_option(text: str) -> int:
    """Parse the value of `--timeout` into milliseconds."""
    try:
        return DEFAULT_TIMEOUT_MS if text == DEFAULT_TIMEOUT_WORD else parse_duration_ms(text, "ms")
    except ValueError:
        raise UsageError(
            f"--timeout is {quoted(text)}, "
            f"which is neither a number of ms nor {DEFAULT_TIMEOUT_WORD!r}",
            f"for example --timeout 1500 or --timeout {DEFAULT_TIMEOUT_WORD}",
        ) from None


def parse_address_option(option: str, text: str) -> str:
    """Parse the arbitrator's address for corosync.conf, which allows no brackets and no port."""
    try:
        address = parse_address(text)
    except ValueError as error:
        raise UsageError(
            f"{option} is {quoted(text)}, but must be {error}",
            "for example 192.0.2.9 or 2001:db8::9",
        ) from None
    if is_malformed_ipv4(address):
        raise UsageError(
            f"{option} is {quoted(text)}, which is not a whole address", "for example 192.0.2.9"
        )
    if has_port(text):
        raise UsageError(
            f"{option} is {quoted(text)}, which has a port",
            f"leave out the port: {option} {address}. The arbitrator reports it",
        )
    return address
