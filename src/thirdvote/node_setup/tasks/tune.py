"""Plan the `tune` task, which changes the device's timeouts in a running cluster.

Corosync and the daemon must use the same `timeout`, but the daemon reads it only at startup. So on
one node at a time, we set the new value in the running Corosync and restart the daemon. At most
one node lacks the device's vote at any moment, and the others stay quorate.

corosync.conf is written only after all votes are back. By then, the only setting that it still
changes is `sync_timeout`, which needs no restart.

A run also installs missing helper files first, and sends a timeout report last. What happens in
between depends on the settings that change:

    timeout or connect_timeout   Restart the daemons, write corosync.conf, and wait for the votes.
    only sync_timeout            Write corosync.conf, and wait for the votes.
    only who chose the timeout   The same.
    none                         Nothing.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial

from thirdvote.core.portable.bootstrap_command import (
    CONNECT_HINT,
    ENROLL_HTTPS_PORT,
    TUNE_HINT,
    format_outdated_settings,
)
from thirdvote.core.portable.outlook import assess
from thirdvote.core.portable.quorum_device import (
    DEFAULT_SYNC_TIMEOUT_MS,
    DEFAULT_TIMEOUT_MS,
)
from thirdvote.core.portable.quoting import format_command
from thirdvote.errors import UserError
from thirdvote.node_setup.conf import conf_edit
from thirdvote.node_setup.conf.cluster import ConfiguredCluster, check_timeout
from thirdvote.node_setup.conf.conf_edit import TIMEOUT_KEY, Timeouts
from thirdvote.node_setup.conf.corosync_conf import ConfError
from thirdvote.node_setup.enrol import authenticated_requests
from thirdvote.node_setup.execution.host import NODE_DAEMON_UNIT, QDEVICE_UNIT, Host, run_checked
from thirdvote.node_setup.execution.steps import InterruptFlag, SetupStep
from thirdvote.node_setup.failover import dependencies, timeout_report
from thirdvote.node_setup.failover.timeouts import choose_timeouts
from thirdvote.node_setup.nodes import node_files, sbd, vpn_order
from thirdvote.node_setup.nodes.device_status import (
    VOTE_TIMEOUT_S,
    describe_vote_wait,
    read_daemon_timeout_ms,
    wait_for_vote,
)
from thirdvote.node_setup.nodes.journal import TUNE, JournalEntry
from thirdvote.node_setup.nodes.running_cluster import (
    CONF_PATH,
    RELOAD_COMMAND,
    RunningCluster,
    check_ready,
    query_quorum,
    read_cmap_value,
)
from thirdvote.node_setup.tasks import manual_steps
from thirdvote.node_setup.tasks.conf_change import ConfChange
from thirdvote.node_setup.tasks.context import ChangePlan, SetupContext
from thirdvote.node_setup.tasks.failover_warnings import (
    collect_facts,
    format_caveat,
    format_reminder,
    print_outlook,
)

SYNC_TIMEOUT_KEY = f"{conf_edit.DEVICE_KEY}.sync_timeout"

# How long an undo waits for the vote before it restarts the next daemon.
ROLLBACK_VOTE_TIMEOUT_S = 20.0

_NO_RESTART_SUMMARY_TEXT = "The cluster keeps running."
_RESTART_SUMMARY_TEXT = (
    f"The device is restarted on one node after the other. {_NO_RESTART_SUMMARY_TEXT}"
)
_TIMEOUTS_CHANGED_TEXT = "the new timeout is in effect, and every node has the arbitrator's vote"
_FILES_INSTALLED_TEXT = "the current helper files are installed"


def check(config: ConfiguredCluster, timeout_ms: int | None) -> None:
    """Run the checks that need only one node's corosync.conf. Raise `ConfError` if one fails."""
    if timeout_ms is not None:
        check_timeout(timeout_ms)
    if config.device is None or config.device.host is None:
        raise ConfError(
            f"the cluster {config.name!r} has no arbitrator yet",
            f"to add one, {CONNECT_HINT}",
        )


def plan(
    context: SetupContext, timeout_ms: int | None, port: int = ENROLL_HTTPS_PORT
) -> ChangePlan:
    """Check the cluster and plan the change. Without `timeout_ms`, see `choose_timeouts`.

    The last step sends a timeout report to the arbitrator's HTTPS `port`, even if nothing changed.

    Raises:
        UserError: If the cluster is not ready, or some node lacks the arbitrator's vote.
    """
    cluster = context.cluster
    check(cluster.config, timeout_ms)
    check_ready(cluster)
    _check_has_vote(cluster.hosts)
    device = cluster.config.device
    assert device is not None
    assert device.host is not None

    timeouts = choose_timeouts(
        cluster, context.services, device.host, device.port, timeout_ms, context.print_line
    )
    votes = replace(cluster.config.votes, expected=query_quorum(cluster.hosts[0]).expected_votes)
    outlook = assess(collect_facts(context, votes))
    print_outlook(context, outlook)
    reminder = format_reminder(outlook)
    old_ms = device.timeout_ms or DEFAULT_TIMEOUT_MS
    # In `timeouts`, None means that a setting stays as it is.
    needs_restart = timeouts.timeout_ms not in (None, old_ms) or timeouts.connect_ms is not None
    chosen_ms = conf_edit.find_chosen_timeout_ms(cluster.conf_text)
    records_choice = timeouts.is_chosen and timeouts.timeout_ms != chosen_ms
    changes_timeouts = needs_restart or records_choice or timeouts.sync_ms is not None

    file_changes = node_files.plan_installation(cluster)
    for warning in vpn_order.find_warnings(cluster):
        context.print_line(warning)
    steps = node_files.build_steps(file_changes)
    diff: list[str] = []
    if changes_timeouts:
        timeout_change = TimeoutChange(context, timeouts, device.votes)
        conf_change = timeout_change.build_conf_change(old_ms, needs_restart=needs_restart)
        diff = conf_edit.unified_diff(cluster.conf_text, conf_change.new_text, cluster.conf_path)
        restart_steps = timeout_change.restart_steps() if needs_restart else []
        steps += conf_change.steps(before_writing=restart_steps)
        steps.append(timeout_change.wait_step())
    else:
        # We cannot check the helper files on manual nodes, so have the user install them anyway.
        manual = manual_steps.for_tuning(cluster)
        if manual.commands:
            steps = manual_steps.build_steps(context, manual, conf_text=None) + steps
    steps.append(SetupStep("", partial(_send_report, context, device.host, port), is_final=True))

    outcome = _TIMEOUTS_CHANGED_TEXT if changes_timeouts else _FILES_INSTALLED_TEXT
    return ChangePlan(
        diff=diff,
        steps=steps,
        journal_entry=JournalEntry(TUNE) if changes_timeouts else None,
        summary=(_RESTART_SUMMARY_TEXT if needs_restart else _NO_RESTART_SUMMARY_TEXT) + reminder,
        done_message=lambda: outcome + format_caveat(context),
        idle_message=lambda: f"nothing to change{format_caveat(context)}",
        manual_follow_up=_manual_follow_up(cluster, timeouts),
        file_changes=file_changes,
    )


def _check_has_vote(hosts: list[Host]) -> None:
    for host in hosts:
        if not query_quorum(host).has_device_vote:
            raise UserError(
                f"{host.name} does not count the arbitrator's vote for all nodes",
                "find out why first: run `corosync-qdevice-tool -sv` on that node, "
                "and `thirdvote clusters` on the arbitrator",
            )


def _manual_follow_up(cluster: RunningCluster, timeouts: Timeouts) -> str:
    if not cluster.manual_nodes:
        return ""
    source = cluster.hosts[0]
    copy_hint = sbd.guard_cluster_hint(
        f"copy the file from {source.name}, "
        f"then run there: {format_command(*RELOAD_COMMAND)} && {manual_steps.RESTART_COMMAND}",
        cluster.hosts,
        conf_edit.with_timeouts(cluster.conf_text, timeouts),
        manual_nodes=manual_steps.format_names(cluster.manual_nodes),
    )
    return (
        f"check whether `cksum {CONF_PATH}` prints the same there as on {source.name}. "
        f"If it does not, {copy_hint}"
    )


def _send_report(context: SetupContext, arbitrator: str, port: int) -> None:
    """Send the timeout report and print the outcome. A failure is not an error."""
    cluster = context.cluster
    try:
        timeouts = timeout_report.collect_timeouts(cluster)
        credentials = authenticated_requests.read_credentials(cluster.hosts)
        contradictions, outlook = authenticated_requests.send_timeout_report(
            arbitrator, port, credentials, timeouts
        )
    except UserError as error:
        context.print_line(
            f"note: the cluster's timeouts could not be reported to {arbitrator}: {error}. "
            "If thirdvote runs there, it assumes the defaults. "
            f"If its HTTPS port is not {port}, {TUNE_HINT}"
        )
        return
    node_files.trigger_reports(cluster.hosts)
    context.print_line(
        f"{arbitrator} now knows the cluster's timeouts: token timeout {timeouts.token_ms} ms"
    )
    print_outlook(context, outlook)
    for dependency in timeouts.dependencies or ():
        context.print_line(dependencies.format_warning(cluster.config, dependency))
    if contradictions:
        context.print_line(f"warning: {format_outdated_settings(contradictions)}")


class TimeoutChange:
    """Builds the steps that apply new timeouts to the running daemons.

    `votes` is the number of votes to expect from the device, or None to accept any number.
    """

    def __init__(self, context: SetupContext, timeouts: Timeouts, votes: int | None) -> None:
        self._context = context
        self._cluster = context.cluster
        self._services = context.services
        self._timeouts = timeouts
        self._votes = votes

    def build_conf_change(self, old_ms: int, *, needs_restart: bool) -> ConfChange:
        """Return the edit of corosync.conf, with the matching instructions for manual nodes."""
        if needs_restart:
            manual = self.manual_restart(old_ms)
        else:
            manual = manual_steps.for_tuning(self._cluster)
        edit = partial(conf_edit.with_timeouts, timeouts=self._timeouts)
        return ConfChange(self._context, edit, self.is_applied, manual)

    def is_applied(self, host: Host) -> bool:
        """Return whether Corosync on the node is running with the new timeouts."""
        if self._services.unit(host) == NODE_DAEMON_UNIT:
            # `thirdvote node` replaces the values with shorter ones, so we cannot compare them.
            return True
        for key, expected_ms, default_ms in (
            (TIMEOUT_KEY, self._timeouts.timeout_ms, DEFAULT_TIMEOUT_MS),
            (SYNC_TIMEOUT_KEY, self._timeouts.sync_ms, DEFAULT_SYNC_TIMEOUT_MS),
        ):
            if expected_ms is None:
                continue
            actual = read_cmap_value(host, key) or str(default_ms)
            if actual != str(expected_ms):
                return False
        return True

    def manual_restart(self, old_ms: int) -> manual_steps.ManualSteps:
        """Return the commands that restart the daemon with the new timeout on manual nodes."""
        new_ms = self._timeouts.timeout_ms or old_ms
        set_new = [format_command(*command) for command in self._cmap_commands(new_ms)]
        set_old = [format_command(*command) for command in self._cmap_commands(old_ms)]
        return manual_steps.for_tuning(self._cluster, set_new, set_old)

    def restart_steps(self) -> list[SetupStep]:
        """Return the steps that restart corosync-qdevice, on one node at a time."""
        hosts = [
            host for host in self._cluster.hosts if self._services.unit(host) != NODE_DAEMON_UNIT
        ]
        # The user has just restarted the daemons on the manual nodes. Wait for their votes first.
        steps = [self.wait_step()] if self._cluster.manual_nodes else []
        return steps + [self._restart_step(host) for host in hosts]

    def wait_step(self) -> SetupStep:
        """Return a step that waits until all nodes have the device's vote."""
        return SetupStep(describe_vote_wait(self._cluster, VOTE_TIMEOUT_S), self._wait_for_votes)

    def _cmap_commands(self, timeout_ms: int | str) -> list[tuple[str, ...]]:
        """Return the commands that set the timeouts in the running Corosync."""
        commands: list[tuple[str, ...]] = []
        connect_ms = self._timeouts.connect_ms
        if connect_ms is not None:
            # An undo leaves this at its new value, which is harmless.
            key = conf_edit.CONNECT_TIMEOUT_KEY
            commands.append(("corosync-cmapctl", "-s", key, "str", str(connect_ms)))
        commands.append(("corosync-cmapctl", "-s", TIMEOUT_KEY, "u32", str(timeout_ms)))
        return commands

    def _restart_step(self, host: Host) -> SetupStep:
        # Both values are text, as corosync-cmapctl prints and takes them.
        old_ms = read_cmap_value(host, TIMEOUT_KEY) or str(DEFAULT_TIMEOUT_MS)
        new_ms = old_ms if self._timeouts.timeout_ms is None else str(self._timeouts.timeout_ms)
        unit = self._services.unit(host)

        def set_timeouts(timeout_ms: str) -> None:
            for command in self._cmap_commands(timeout_ms):
                run_checked(host, *command)

        def apply() -> None:
            set_timeouts(new_ms)
            self._services.start(host)
            self._wait_for_restart(host, int(new_ms))
            self._wait_for_votes()

        def undo() -> None:
            set_timeouts(old_ms)
            self._services.restore(host)
            # The undo must continue even if the arbitrator is down. It gets a fresh flag, because
            # the real one may already be set.
            with suppress(UserError):
                wait_for_vote(
                    self._cluster.hosts,
                    self._votes,
                    self._services,
                    InterruptFlag(),
                    ROLLBACK_VOTE_TIMEOUT_S,
                )

        return SetupStep(
            f"{host.name}: restart {unit} with a timeout of {new_ms} ms, and wait for its vote",
            apply,
            undo=undo,
            undo_description=f"{host.name}: restart {unit} with a timeout of {old_ms} ms",
        )

    def _wait_for_restart(self, host: Host, timeout_ms: int) -> None:
        """Wait until the daemon uses the new timeout.

        Without systemd, the user has to restart it. Until then, it votes too rarely for the
        timeout that Corosync now uses.
        """
        has_restarted = self._context.interruption.wait(
            lambda: read_daemon_timeout_ms(host) == timeout_ms, VOTE_TIMEOUT_S
        )
        if not has_restarted:
            raise UserError(
                f"{QDEVICE_UNIT} on {host.name} does not use the new timeout "
                f"after {VOTE_TIMEOUT_S:.0f} s",
                f"restart it there while this waits: {format_command('thirdvote', 'tune')}",
            )

    def _wait_for_votes(self) -> None:
        wait_for_vote(
            self._cluster.hosts,
            self._votes,
            self._services,
            self._context.interruption,
            VOTE_TIMEOUT_S,
        )
