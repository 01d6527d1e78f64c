"""Generate the lists and tables of the manual from the program's own definitions."""

from __future__ import annotations

import ast
import inspect
import textwrap
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import pairwise
from math import ceil

import click

from scripts.docs.metrics import list_metrics
from thirdvote.api import operations
from thirdvote.cli.main import COMMANDS, thirdvote
from thirdvote.core.portable.quorum_device import DEFAULT_TIMEOUT_MS, RECOMMENDED_TIMEOUT_MS
from thirdvote.core.settings import Limits, Settings
from thirdvote.core.settings.options import (
    CLUSTER_OPTIONS,
    GLOBAL_OPTIONS_BY_NAME,
    LIMIT_NAMES,
    OPTIONS,
)
from thirdvote.core.voting.failover_bounds import estimate_failover_s
from thirdvote.explain.findings import FindingKind, Severity
from thirdvote.explain.plan.failures import build_failure_table
from thirdvote.explain.plan.quorum import uniform_setup
from thirdvote.types import Algorithm

FAILURE_TABLE_NODE_COUNTS = range(2, 9)
BOUNDS_TOKEN_TIMEOUTS_MS = (1_000, 3_000, 5_000, 10_000)

# The page explains these options once, instead of under each command.
COMMON_OPTIONS = frozenset({"--help", "--config", "--json"})


def _format_table(header: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    lines = [header, ["---"] * len(header), *rows]
    return "\n".join(f"| {' | '.join(map(_format_cell, line))} |" for line in lines)


def _format_cell(value: object) -> str:
    return _collapse_whitespace(str(value)).replace("|", "\\|")


def _collapse_whitespace(text: str) -> str:
    return " ".join(text.split())


def _format_names(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def format_commands() -> str:
    """Tabulate every command with its options, grouped as in `thirdvote --help`."""
    root_context = click.Context(thirdvote, info_name="thirdvote")
    sections = []
    for heading, names in COMMANDS.items():
        rows = [row for name in names for row in _list_command_rows(thirdvote, root_context, name)]
        table = _format_table(["Command", "Purpose", "Options"], rows)
        sections.append(f"## {heading[0].upper()}{heading[1:]}\n\n{table}")
    return "\n\n".join(sections)


def _list_command_rows(
    parent: click.Group, parent_context: click.Context, name: str
) -> Iterator[list[str]]:
    """Yield the row for a command, if it can run by itself, and those of its subcommands."""
    command = parent.get_command(parent_context, name)
    assert command is not None, "the group lists it"
    context = click.Context(command, info_name=name, parent=parent_context)

    usage = [context.command_path]
    if not isinstance(command, click.Group):
        usage += [piece for piece in command.collect_usage_pieces(context) if piece != "[OPTIONS]"]
    first_paragraph = (command.help or "").split("\n\n")[0]
    options = [parameter.opts[0] for parameter in command.params if _is_own_option(parameter)]
    if not isinstance(command, click.Group) or command.invoke_without_command:
        yield [f"`{' '.join(usage)}`", first_paragraph, _format_names(options)]

    if isinstance(command, click.Group):
        for subcommand_name in command.list_commands(context):
            yield from _list_command_rows(command, context, subcommand_name)


def _is_own_option(parameter: click.Parameter) -> bool:
    """Return whether this is a visible option that the manual does not list elsewhere."""
    if not isinstance(parameter, click.Option) or parameter.hidden:
        return False
    return COMMON_OPTIONS.isdisjoint(parameter.opts) and not _is_setting(parameter)


def _is_setting(parameter: click.Option) -> bool:
    # The name is not enough: `demo --dashboard` has nothing to do with the setting `dashboard`.
    return any(
        f"--{option.name}" in parameter.opts and (parameter.help or "").startswith(option.help)
        for option in OPTIONS
    )


def format_settings() -> str:
    """Tabulate the arbitrator's settings, in the order of `thirdvote config`."""
    defaults = Settings()
    rows = []
    for option in OPTIONS:
        default = option.format_value(defaults)
        default_cell = f"`{default}`" if default else ""
        rows.append([f"`{option.name}`", f"`{option.metavar}`", default_cell, option.help])
    return _format_table(["Setting", "Value", "Default", "Meaning"], rows)


def format_reloadable_settings() -> str:
    """List the settings that apply on SIGHUP."""
    names = [option.name for option in OPTIONS if option.reloadable]
    fixed_limits = [
        name
        for name, option in GLOBAL_OPTIONS_BY_NAME.items()
        if option.is_limit and not option.reloadable
    ]
    return (
        f"- {_format_names(names)}\n"
        "- The settings of single clusters\n"
        f"- All limits except {_format_names(fixed_limits)}"
    )


def format_shared_settings() -> str:
    """List the settings that the arbitrators of a group share."""
    names = [option.name for option in OPTIONS if option.shared]
    limit_names = [
        name for name, option in GLOBAL_OPTIONS_BY_NAME.items() if option.is_limit and option.shared
    ]
    unshared = [option.name for option in CLUSTER_OPTIONS if not option.shared]
    return (
        f"- {_format_names(names)}\n"
        f"- The settings of single clusters, except {_format_names(unshared)}\n"
        f"- {_format_names(limit_names)}"
    )


def format_cluster_settings() -> str:
    """Tabulate the settings that can be set for a single cluster."""
    global_help = {option.name: option.help for option in OPTIONS}
    rows = []
    for option in CLUSTER_OPTIONS:
        meaning = "as above" if option.help == global_help.get(option.name) else option.help
        rows.append([f"`{option.name}`", f"`{option.metavar}`", meaning])
    return _format_table(["Setting", "Value", "Meaning"], rows)


def format_limits() -> str:
    """Tabulate the limits, with the descriptions from the source of `Limits`."""
    descriptions = read_attribute_docstrings(Limits)
    defaults = Limits()
    rows = [
        [f"`{name}`", _format_limit(getattr(defaults, field)), descriptions[field]]
        for name, field in LIMIT_NAMES.items()
    ]
    return _format_table(["Limit", "Default", "Meaning"], rows)


def _format_limit(value: object) -> str:
    if isinstance(value, bool):
        return "on" if value else "off"
    return str(value).removesuffix(".0")


def read_attribute_docstrings(cls: type) -> dict[str, str]:
    """Return the string that follows each attribute in the source of a class, keyed by name."""
    class_node = ast.parse(textwrap.dedent(inspect.getsource(cls))).body[0]
    assert isinstance(class_node, ast.ClassDef)
    docstrings = {}
    for statement, next_statement in pairwise(class_node.body):
        match statement, next_statement:
            case ast.AnnAssign(target=ast.Name(name)), ast.Expr(ast.Constant(text)):
                docstrings[name] = str(text)
            case ast.Assign(targets=[ast.Name(name), *_]), ast.Expr(ast.Constant(text)):
                docstrings[name] = str(text)
    return docstrings


def format_findings() -> str:
    """Tabulate the findings of `thirdvote doctor` and their meanings by level, the worst first."""
    meanings = read_attribute_docstrings(FindingKind)
    sections = []
    for level in sorted(Severity, reverse=True):
        names = {kind.id: kind.name for kind in FindingKind if kind.level is level}
        rows = [[f"`{finding_id}`", meanings[name]] for finding_id, name in sorted(names.items())]
        sections.append(f"## Level `{level.word}`\n\n{_format_table(['ID', 'Meaning'], rows)}")
    return "\n\n".join(sections)


def format_metrics() -> str:
    """Tabulate the Prometheus metrics by type, except for the standard process metrics."""
    rows_by_type: dict[str, list[list[str]]] = {}
    for name, kind, help_text in list_metrics():
        rows_by_type.setdefault(kind, []).append([f"`{name}`", help_text])
    tables = [_format_table([kind.title(), "Meaning"], rows) for kind, rows in rows_by_type.items()]
    return "\n\n".join(tables)


def format_routes() -> str:
    """Tabulate the API's read operations, followed by its write operations."""
    definitions = vars(operations).values()
    routes = [value for value in definitions if isinstance(value, operations.Operation)]
    rows = [[f"`{route.method} {route.path}`", route.description] for route in routes]
    return _format_table(["Request", "Description"], rows)


def format_failures() -> str:
    """Tabulate how many nodes may fail, for each cluster size and algorithm."""
    header = ["Nodes", "No device"]
    header += ["`ffsplit`", "`ffsplit`, arbitrator down", "`lms`", "`lms`, arbitrator down"]
    rows = []
    for node_count in FAILURE_TABLE_NODE_COUNTS:
        without_device = build_failure_table(uniform_setup(node_count, None))
        row: list[object] = [node_count, without_device.may_fail]
        for algorithm in (Algorithm.FFSPLIT, Algorithm.LMS):
            with_device = build_failure_table(uniform_setup(node_count, algorithm))
            row += [with_device.may_fail, with_device.may_fail_without_arbitrator]
        rows.append(row)
    return _format_table(header, rows)


def format_failover_bounds() -> str:
    """Tabulate the longest failover of a two-node cluster after a power cut, rounded up."""
    timeouts_ms = (RECOMMENDED_TIMEOUT_MS, DEFAULT_TIMEOUT_MS)
    rows = []
    for token_ms in BOUNDS_TOKEN_TIMEOUTS_MS:
        bounds_s = [estimate_failover_s(token_ms, timeout_ms) for timeout_ms in timeouts_ms]
        rows.append([token_ms, *(f"{ceil(bound_s)} s" for bound_s in bounds_s)])
    header = ["`totem.token`", f"`timeout: {RECOMMENDED_TIMEOUT_MS}`", "Default `timeout`"]
    return _format_table(header, rows)


# Keyed by the name in the `<!-- make docs: NAME -->` marker.
PARTS: dict[str, Callable[[], str]] = {
    "commands": format_commands,
    "settings": format_settings,
    "reloadable-settings": format_reloadable_settings,
    "shared-settings": format_shared_settings,
    "cluster-settings": format_cluster_settings,
    "limits": format_limits,
    "findings": format_findings,
    "metrics": format_metrics,
    "routes": format_routes,
    "failures": format_failures,
    "failover-bounds": format_failover_bounds,
}
