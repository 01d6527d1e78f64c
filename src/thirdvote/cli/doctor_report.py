"""Run a full `thirdvote doctor`: examine the hosts, repair if requested, and print the findings."""

from __future__ import annotations

import time
from dataclasses import asdict, replace

from thirdvote.cli import output
from thirdvote.cli.output import format_count
from thirdvote.doctor.checks import Observations, run_checks
from thirdvote.doctor.runner import (
    CollectedData,
    DoctorOptions,
    FixResult,
    examine,
    run_repairs,
)
from thirdvote.explain.findings import Finding, Severity, worst_severity
from thirdvote.node_setup.execution.host import SshMultiplexer, shared_connections

EXIT_CODES = {Severity.OK: 0, Severity.NOTE: 0, Severity.WARNING: 1, Severity.FAILURE: 2}
STYLES = {
    Severity.OK: output.STYLE_OK,
    Severity.NOTE: output.STYLE_DIM,
    Severity.WARNING: output.STYLE_WARNING,
    Severity.FAILURE: output.STYLE_ERROR,
}

# How long a repair may need to take effect. Nodes reload corosync.conf one after another, and a
# daemon that was just started has yet to connect.
FIX_TIMEOUT_S = 15.0
RECHECK_INTERVAL_S = 0.5


def run_doctor(options: DoctorOptions, *, repair: bool, as_json: bool) -> int:
    """Print the findings for the selected hosts, and return the exit status.

    Raises:
        UserError: If there is no host to examine.
    """
    with shared_connections() as connections:
        collected = examine(options, connections)
        findings = _evaluate(collected.observations)
        repairs = _repair(collected, findings, as_json=as_json) if repair else []
        if repairs:
            any_failed = any(result.problem for result in repairs)
            timeout_s = 0.0 if any_failed else FIX_TIMEOUT_S
            findings = _recheck(options, connections, findings, timeout_s)

    severity = worst_severity(findings)
    if as_json:
        output.print_json(
            {
                "worst": severity.word,
                "findings": [finding.as_json() for finding in findings],
                "fixed": [asdict(result) for result in repairs],
            }
        )
    else:
        for finding in findings:
            _print_finding(finding)
        _print_summary(findings)
    return EXIT_CODES[severity]


def _evaluate(observations: Observations) -> list[Finding]:
    """Run the checks, and adapt the commands in their remedies to the current invocation."""
    return [
        replace(finding, remedy=tuple(map(output.rewrite_commands, finding.remedy)))
        for finding in run_checks(observations)
    ]


def _repair(collected: CollectedData, findings: list[Finding], *, as_json: bool) -> list[FixResult]:
    def announce(text: str) -> None:
        if as_json:
            output.notice(text)
        else:
            output.line(f"repairing: {text}")

    results = run_repairs(findings, collected.hosts, announce)
    for result in results:
        if result.problem:
            output.warning(f"{result.where}: {result.command} failed: {result.problem}")
    return results


def _recheck(
    options: DoctorOptions, connections: SshMultiplexer, previous: list[Finding], timeout_s: float
) -> list[Finding]:
    """Examine the hosts until only problems that had no repair remain, or the timeout expires."""
    deadline = time.monotonic() + timeout_s
    unfixable = {(finding.kind, finding.where) for finding in previous if not finding.fix}
    while True:
        findings = _evaluate(examine(options, connections).observations)
        problems = {
            (finding.kind, finding.where)
            for finding in findings
            if finding.level >= Severity.WARNING
        }
        if problems <= unfixable or time.monotonic() >= deadline:
            return findings
        time.sleep(RECHECK_INTERVAL_S)


def _print_finding(finding: Finding) -> None:
    severity = finding.level
    output.line(
        (f"{severity.word:<8}", STYLES[severity]),
        f"{finding.where}: {finding.what} ",
        (f"[{finding.kind.id}]", output.STYLE_DIM),
        hang=8,
    )
    if severity is Severity.OK:
        return
    if finding.evidence:
        output.columns([(("seen", output.STYLE_DIM), finding.evidence)], indent=8)
    output.shell_remedy(finding.remedy, indent=8, heading="do  ")


def _print_summary(findings: list[Finding]) -> None:
    totals = []
    for severity in (Severity.FAILURE, Severity.WARNING, Severity.NOTE):
        count = sum(finding.level is severity for finding in findings)
        if count:
            totals.append(format_count(count, severity.word))
    output.line((", ".join(totals) or "all well", STYLES[worst_severity(findings)]))

    fixable_count = sum(bool(finding.fix) for finding in findings)
    if fixable_count:
        output.line(f"`thirdvote doctor --fix` repairs {fixable_count} of them")
