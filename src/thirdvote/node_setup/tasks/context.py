"""The input and the output of the `plan` functions in `join`, `tune` and `remove`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from thirdvote.core.portable.outlook import Risk
from thirdvote.node_setup.execution.host import LinePrinter, Systemd
from thirdvote.node_setup.execution.steps import InterruptFlag, SetupStep
from thirdvote.node_setup.nodes.journal import JournalEntry
from thirdvote.node_setup.nodes.node_files import FileChange
from thirdvote.node_setup.nodes.running_cluster import RunningCluster

# Shows a prompt and waits until the user confirms a manual step. Raises UserError if interrupted.
Confirm = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class SetupContext:
    """The cluster that a run changes, and the run's means of talking to the user."""

    cluster: RunningCluster
    services: Systemd
    print_line: LinePrinter
    interruption: InterruptFlag
    confirm: Confirm
    # The risks that the user has been warned of. The arbitrator adds its own in the last steps.
    risks: list[Risk]


@dataclass(frozen=True, slots=True)
class ChangePlan:
    """A change that has been checked, but not yet started."""

    # A unified diff of corosync.conf.
    diff: Sequence[str]
    # If no step has a description, there is nothing to change.
    steps: Sequence[SetupStep]
    # Written to the nodes in case this run is killed. None if that cannot leave anything half
    # done, in which case the nodes are not locked either.
    journal_entry: JournalEntry | None
    # Shown before the user is asked for approval.
    summary: str
    # Called after the change, so that the message can include the arbitrator's risks.
    done_message: Callable[[], str]
    # Called instead if there is nothing to change.
    idle_message: Callable[[], str]
    # What the user still has to do on nodes that SSH does not reach. Leave it empty only if the
    # run verifies that nothing is left.
    manual_follow_up: str = ""
    # The helper files that the steps install or delete.
    file_changes: Sequence[FileChange] = ()
