"""`thirdvote ok-to-stop`: ask whether a machine may be shut down now, or wait until it may."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any

import click

from thirdvote.cli import output
from thirdvote.cli.default_cluster import resolve_known_cluster_and_node
from thirdvote.cli.names import fetch_nodes, resolve_node_id
from thirdvote.cli.options import (
    Command,
    complete_cluster,
    control_client,
    control_options,
    health_check_socket,
    json_option,
    parse_duration_option,
)
from thirdvote.common.snapshot import fetch_snapshot
from thirdvote.common.system.formatting import format_time
from thirdvote.control_client import ConnectionLost, ControlClient, NotRunning, TimedOut
from thirdvote.core.model.node_names import find_nodes, format_node, names_by_id
from thirdvote.core.portable import stop_wait
from thirdvote.core.portable.stop_wait import EXIT_STATUSES, Answer
from thirdvote.errors import UsageError, UserError, convert_os_error
from thirdvote.explain.rules.ok_to_stop import get_node_answers

ARBITRATOR_WORD = "arbitrator"


@dataclass(frozen=True, slots=True)
class _Machine:
    """A node, or the arbitrator if both fields are None."""

    cluster: str | None = None
    node: int | None = None


@click.command("ok-to-stop", cls=Command)
@click.argument("cluster", required=False, shell_complete=complete_cluster)
@click.argument("node", metavar="[NODE|arbitrator]", required=False)
@click.option(
    "--wait",
    metavar="TIME",
    help="wait up to this long for a yes, for example 20m, and then take the turn: no other "
    "machine gets a yes until this one has shut down, or 15 minutes have passed",
)
@control_options
@json_option
def ok_to_stop(
    cluster: str | None, node: str | None, wait: str | None, wants_json: bool, **parameters: Any
) -> int:
    """ask whether a machine may be shut down now

    Yes means that the other machines keep quorum. It says nothing about guests. The exit status is
    0 for yes, 75 for not yet, and 1 for no or no answer. Without a machine, the command lists all,
    and exits with the status of the worst answer. If there is only one cluster, you can omit
    CLUSTER.
    """
    with convert_os_error("the answer cannot be written", "check where the output goes"):
        if wait is not None:
            wait_s = parse_duration_option(wait, "--wait")
            waiter = _Waiter(health_check_socket(parameters), cluster, node)
            show = partial(_print_answer, output.notice if wants_json else output.line)
            answer = stop_wait.wait_for_yes(waiter.ask, show, wait_s, time.monotonic, time.sleep)
            verdicts = {answer.verdict}
            if wants_json:
                output.print_json(_encode(waiter.machine, answer))
        else:
            with control_client(parameters) as client:
                verdicts = _show_once(client, cluster, node, wants_json)
        output.flush()
    if "yes" in verdicts and not wants_json:
        output.notice(stop_wait.SCOPE_TEXT)
    if "no" in verdicts and not wants_json:
        output.notice(f"hint: {stop_wait.REMEDY_HINT}")
    return EXIT_STATUSES[max(verdicts, key=list(EXIT_STATUSES).index)]


class _Waiter:
    """Asks on a new connection each time, so that it also reaches a restarted arbitrator."""

    def __init__(self, control: str, cluster: str | None, node: str | None) -> None:
        if cluster is None:
            raise _missing_machine_error()
        self._control = control
        self._words = (cluster, node)
        self._is_first = True
        self.machine: _Machine | None = None

    def ask(self, turn: str | None) -> Answer:
        is_first = self._is_first
        self._is_first = False
        try:
            with ControlClient(self._control) as client:
                self.machine = self.machine or _find_machine(client, *self._words)
                if self.machine is not None:
                    return _ask(client, self.machine, take=True, turn=turn)
        except UserError as error:
            # Later on, a restarted arbitrator may not know the cluster until its nodes reconnect.
            if is_first and not isinstance(error, NotRunning | ConnectionLost | TimedOut):
                raise
            return stop_wait.build_refusal(error)
        raise _missing_machine_error()


def _missing_machine_error() -> UsageError:
    return UsageError("--wait needs a machine", "add a node's name or number, or `arbitrator`")


def _find_machine(client: ControlClient, first: str | None, second: str | None) -> _Machine | None:
    """Interpret the arguments, and return None if they name at most a cluster.

    The word "arbitrator" names a cluster if a node follows it, and a node if the cluster before it
    has a node of that name.
    """
    if first is None:
        return None
    if (first, second) == (ARBITRATOR_WORD, None):
        return _Machine()
    cluster, node = resolve_known_cluster_and_node(client, first, second)
    if node is None:
        return None
    if node == ARBITRATOR_WORD and not find_nodes(node, fetch_nodes(client, cluster)[1]):
        return _Machine()
    try:
        return _Machine(cluster, resolve_node_id(client, cluster, node))
    except UsageError as error:
        # An unknown name has the same exit status as an unknown number.
        raise UserError(str(error), error.hint) from None


def _ask(client: ControlClient, machine: _Machine, **fields: Any) -> Answer:
    if machine.node is not None:
        fields |= asdict(machine)
    response = client.request({"command": "ok-to-stop", **fields})
    return Answer(**response["ok_to_stop"], turn=response.get("turn"))


def _show_once(
    client: ControlClient, first: str | None, second: str | None, wants_json: bool
) -> set[str]:
    """Print the answer for one machine, or for all, and return the verdicts."""
    if machine := _find_machine(client, first, second):
        answer = _ask(client, machine)
        if wants_json:
            output.print_json(_encode(machine, answer))
        else:
            output.line(_format(answer))
        return {answer.verdict}

    # This comes first, because an arbitrator that is too old rejects it with a clear error.
    arbitrator = ("arbitrator", _Machine(), _ask(client, _Machine()))
    rows = [*_iter_nodes(client, first), arbitrator]
    if wants_json:
        output.print_json([_encode(machine, answer) for _, machine, answer in rows])
    else:
        output.columns([[label, _format(answer)] for label, _, answer in rows])
    return {answer.verdict for _, _, answer in rows}


def _iter_nodes(client: ControlClient, name: str | None) -> Iterator[tuple[str, _Machine, Answer]]:
    """Yield the label and the answer of each node of a cluster, or of all clusters."""
    # A cluster that connects during the request can be listed twice. The later entry is newer.
    clusters = {cluster.name: cluster for cluster in fetch_snapshot(client, name).clusters}
    for label, cluster in sorted(clusters.items()):
        names = names_by_id(cluster.names)
        for node_id, answer in sorted(get_node_answers(cluster).items()):
            text = f"{output.format_name(label)} {format_node(node_id, names)}"
            yield text, _Machine(label, node_id), Answer(**asdict(answer))


def _print_answer(print_line: Callable[[str], None], answer: Answer) -> None:
    print_line(_format(answer))
    output.flush()


def _format(answer: Answer) -> str:
    return stop_wait.format_answer(answer, lambda wait_s: format_time(time.time() + wait_s))


def _encode(machine: _Machine | None, answer: Answer) -> dict[str, Any]:
    fields = asdict(machine or _Machine()) | asdict(answer)
    del fields["turn"]
    return fields
