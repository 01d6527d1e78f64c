"""Add a device to a cluster, or replace its device, with a newly issued certificate."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from thirdvote.core.portable.quorum_device import VOTE_PORT
from thirdvote.node_setup.conf import conf_edit
from thirdvote.node_setup.conf.cluster import DeviceChoice, describe_device_change
from thirdvote.node_setup.execution.host import Host, filter_hosts
from thirdvote.node_setup.execution.steps import SetupStep
from thirdvote.node_setup.failover.timeouts import choose_timeouts
from thirdvote.node_setup.nodes import certificates, journal
from thirdvote.node_setup.nodes.journal import JournalEntry
from thirdvote.node_setup.nodes.network_path import check_vote_port
from thirdvote.node_setup.nodes.running_cluster import check_clocks
from thirdvote.node_setup.tasks import manual_steps
from thirdvote.node_setup.tasks.conf_change import ConfChange
from thirdvote.node_setup.tasks.join_common import JoinContext


class NewDevice:
    """Plans a join that installs certificates, then changes corosync.conf, then starts daemons.

    Call `prepare` before `steps`. `join.plan` uses this class and `ExistingDevice` alike.

    Attributes:
        summary: Shown before the user is asked for approval.
        advice: Appended to the message that nothing has to change, which a new device never shows.
        port: The arbitrator's port for the daemons.
    """

    summary = (
        "Each node gets a certificate and the new corosync.conf, and starts the device's daemon.\n"
        "The cluster keeps running. If a step fails, everything is undone."
    )
    advice = ""

    def __init__(self, join: JoinContext, choice: DeviceChoice, running_hosts: list[Host]) -> None:
        self._join = join
        self._context = join.context
        self._cluster = join.context.cluster
        self._cluster_name = self._cluster.config.name_in_certificate
        self._choice = choice
        self.algorithm = choice.algorithm
        # The nodes whose daemon is running.
        self._running_hosts = running_hosts

        # Set by `prepare`.
        self.port = VOTE_PORT
        self._timeouts = conf_edit.Timeouts()
        self._authority = ""  # The certificate of the arbitrator's CA, as PEM.

        # Set by the steps, each for those that follow: the signing request, the certificate (PEM),
        # the certificate and key for the other nodes (PKCS#12), and the key alone (PEM).
        self._request = b""
        self._certificate = ""
        self._bundle = b""
        self._key: bytes | None = None

    @property
    def votes(self) -> int:
        return self._choice.votes

    @property
    def is_late_for_sbd(self) -> bool:
        """Whether SBD, Pacemaker's watchdog, may reset the survivors if several nodes fail."""
        return self._timeouts.is_late_for_sbd

    @property
    def journal_entry(self) -> JournalEntry:
        return JournalEntry(journal.JOIN, self._join.options.host, self._join.enrolment.receipt)

    def prepare(self) -> list[str]:
        """Run the remaining checks, choose the timeouts, and return the diff of corosync.conf."""
        cluster = self._cluster
        arbitrator = self._join.options.host
        old_device = cluster.config.device
        if old_device is None and cluster.journal_entry is None:
            self._report_unused_certificates()

        self._authority = self._join.enrolment.fetch_authority()
        self.port = self._join.enrolment.vote_port(self._cluster_name)
        check_clocks(cluster.hosts)
        check_vote_port(cluster.hosts, arbitrator, self.port)
        for warning in (describe_device_change(cluster.config, self._choice), self._choice.warning):
            if warning:
                self._context.print_line(f"warning: {warning}")

        old_timeout_ms = old_device.timeout_ms if old_device else None
        timeout_ms = self._join.options.timeout_ms or old_timeout_ms
        self._timeouts = choose_timeouts(
            cluster,
            self._context.services,
            arbitrator,
            self.port,
            timeout_ms,
            self._context.print_line,
        )
        if self._join.options.timeout_ms is None:
            # Carrying a calculated timeout over does not make it the user's choice.
            was_chosen = conf_edit.find_chosen_timeout_ms(cluster.conf_text) is not None
            self._timeouts = replace(self._timeouts, is_chosen=was_chosen)
        return conf_edit.unified_diff(
            cluster.conf_text, self._edit_conf(cluster.conf_text), cluster.conf_path
        )

    def steps(self) -> list[SetupStep]:
        join = self._join
        manual = manual_steps.for_join(
            self._cluster, join.options.host, self._get_files_for_manual_nodes
        )
        change = ConfChange(self._context, self._edit_conf, join.is_applied, manual)
        return [
            join.restart_on_undo_step(),
            *self._certificate_steps(),
            *change.steps(),
            # Stop the old daemons last, so that the cluster keeps the old device's vote until now.
            *(join.stop_step(host) for host in self._running_hosts),
            *(join.start_step(host) for host in self._cluster.hosts),
            manual_steps.start_step(self._context),
            *join.final_steps(self.journal_entry, self._choice.votes),
        ]

    def _certificate_steps(self) -> list[SetupStep]:
        """Return the steps that create the key on the first node, and copy it to the others."""
        first, *others = self._cluster.hosts
        description = f"trust the arbitrator's certificate authority ({certificates.DATABASE_PATH})"
        steps = []
        for host in self._cluster.hosts:
            create_database = partial(certificates.create_database, host, self._authority)
            steps.append(certificates.install_step(host, description, create_database))
        steps += [
            SetupStep(
                f"{first.name}: create the cluster's key and a certificate request",
                self._create_request,
            ),
            SetupStep(
                "arbitrator: sign the certificate",
                self._sign,
                undo=self._revoke,
                undo_description="arbitrator: revoke the certificate",
            ),
            SetupStep(
                f"{first.name}: install the certificate", partial(self._install_certificate, first)
            ),
        ]
        for host in others:
            install = partial(self._install_copy, host)
            steps.append(SetupStep(f"{host.name}: install certificate and key", install))
        return steps

    def _report_unused_certificates(self) -> None:
        """Mention certificates that a failed setup or a removed device has left behind."""
        backup = f"{certificates.DATABASE_PATH}{journal.REPLACED_SUFFIX}"
        for host in filter_hosts(self._cluster.hosts, certificates.has_database):
            self._context.print_line(
                f"{host.name} has certificates that no device uses. They are kept as {backup}"
            )

    def _edit_conf(self, text: str) -> str:
        return conf_edit.with_device(
            text, self._join.options.host, self._choice, self.port, self._timeouts
        )

    def _create_request(self) -> None:
        self._request = certificates.create_request(self._cluster.hosts[0], self._cluster_name)

    def _sign(self) -> None:
        self._certificate = self._join.enrolment.request_certificate(
            self._cluster_name, self._request
        )

    def _revoke(self) -> None:
        message = self._join.enrolment.revoke_certificate(self._cluster_name)
        self._context.print_line(message)

    def _install_certificate(self, host: Host) -> None:
        self._bundle = certificates.install_certificate(host, self._certificate)
        self._key = certificates.export_key(host)
        if self._key is None:
            self._context.print_line(
                f"{host.name}: openssl is not installed, so there is no {certificates.KEY_PATH}. "
                "Only `thirdvote node` would need it"
            )

    def _install_copy(self, host: Host) -> None:
        certificates.install_bundle(host, self._bundle, self._certificate, self._key)

    def _get_files_for_manual_nodes(self) -> dict[str, bytes]:
        return {"ca.crt": self._authority.encode(), "qdevice-net-node.p12": self._bundle}
