"""The command line of `thirdvote doctor`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from thirdvote.cli import output
from thirdvote.cli.options import (
    Command,
    control_options,
    get_explicit_settings,
    health_check_socket,
    json_option,
    load_local_settings,
    nodes_argument,
    parse_ssh_command,
    ssh_option,
    wait_for_start,
)
from thirdvote.cli.settings import control_path, load
from thirdvote.doctor.health_check import check
from thirdvote.errors import UsageError


@click.command(cls=Command)
@nodes_argument
@click.option(
    "--as",
    "role",
    type=click.Choice(["arbitrator", "node"], case_sensitive=False),
    help="check this host only as an arbitrator, or only as a node",
)
@click.option("--here", is_flag=True, help="check only this host, not the other nodes over SSH")
@ssh_option
@click.option(
    "--fix",
    is_flag=True,
    help="make all repairs that are safe, show each step, and check again",
)
@click.option(
    "--quick",
    is_flag=True,
    help="check only whether the arbitrator on this host answers, and exit with 1 if not. "
    "Containers use this as their health check",
)
@control_options
@json_option
def doctor(
    nodes: tuple[str, ...],
    role: str | None,
    here: bool,
    ssh: str,
    fix: bool,
    quick: bool,
    wants_json: bool,
    **parameters: Any,
) -> int:
    """find problems on this host, on the other nodes and between them, and show what to do

    This command works on the arbitrator's host and on cluster nodes, and detects which one it is
    running on. With NODE..., it checks these nodes over SSH, and also the arbitrator if it runs on
    this host. Without --fix, nothing is changed.

    The exit status is 2 if there is a failure, 1 if there are only warnings, and 0 otherwise.
    """
    if quick:
        if fix or nodes or role == "node":
            output.warning(
                "--quick only checks whether the arbitrator on this host answers",
                "leave it out to check nodes or to make repairs",
            )
        _print_quick_result(check(health_check_socket(parameters)), as_json=wants_json)
        return output.EXIT_OK

    if nodes:
        resolved = load(get_explicit_settings(parameters), ignore_file_errors=True)
    else:
        resolved = load_local_settings(parameters, ignore_file_errors=True)
    socket_path = control_path(resolved)
    if nodes and (here or role == "node"):
        raise UsageError(
            "NODE... are other hosts, but --here and --as node apply to this one",
            "leave out the nodes, or the option",
        )
    settings = resolved.settings
    if socket_path != settings.control:
        # The arbitrator is not where the settings say. Its data is next to its control socket.
        settings = replace(settings, control=socket_path, data=str(Path(socket_path).parent))

    # These modules load `cryptography`, which would slow down the quick check.
    from thirdvote.cli.doctor_report import run_doctor
    from thirdvote.doctor.runner import DoctorOptions

    wait_for_start(socket_path, [Path(settings.data)])
    options = DoctorOptions(
        settings, role, node_names=nodes, local_only=here, ssh=parse_ssh_command(ssh)
    )
    return run_doctor(options, repair=fix, as_json=wants_json)


def _print_quick_result(summary: str, *, as_json: bool) -> None:
    if not as_json:
        output.line(summary)
        return
    # Imported late, because the plain quick check must start fast.
    from thirdvote.explain.findings import Finding, FindingKind, Severity

    finding = Finding(FindingKind.ARBITRATOR_ANSWERS, "this host", summary)
    output.print_json({"worst": Severity.OK.word, "findings": [finding.as_json()], "fixed": []})
