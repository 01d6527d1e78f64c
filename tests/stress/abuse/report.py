"""Build the tables and the summary of the abuse tests for bench/README.md."""

import json
import os
from pathlib import Path
from statistics import median
from tempfile import gettempdir

from bench import documents
from bench.machine import describe_environment
from bench.measurements import ABUSE_PATH
from tests.stress.abuse.harness import TABLE_HEADER

STALLED_TEXT = " (the machine got no processor from its host for a while)"
# Slower echoes are mentioned in the summary. A stock node waits 160 times as long.
SLOW_ECHO_S = 0.05


def is_slow(result):
    """Return whether the 99th percentile of echoes during the fault was slow."""
    return result.echoes[1].p99 > SLOW_ECHO_S


def was_stalled(result):
    """Return whether the hypervisor stalled the machine during the fault."""
    return result.stolen_s > SLOW_ECHO_S


def summary(results, skipped):
    """Summarize the results as a Markdown list whose wording fits any figures."""
    if not results:
        return "- Nothing was done."
    lost = [result.name for result in results if result.errors]
    slow = [
        result.name + (STALLED_TEXT if was_stalled(result) else "")
        for result in results
        if is_slow(result)
    ]
    idle_ms = [
        1_000 * median(getattr(result.echoes[0], statistic) for result in results)
        for statistic in ("median", "p99")
    ]
    lines = [
        f"- A vote or a connection was lost in {_format_rows(lost, results)}.",
        f"- One echo of a hundred took longer than {1_000 * SLOW_ECHO_S:.0f} ms in "
        f"{_format_rows(slow, results)}.",
        f"- With nothing going on an echo took {idle_ms[0]:.1f} ms there, "
        f"and one of a hundred {idle_ms[1]:.1f} ms.",
    ]
    if skipped:
        lines.append(f"- Not done this time: {'; '.join(skipped)}.")
    return "\n".join(lines)


def _format_rows(names, results):
    return (
        f"{len(names)} of {len(results)} rows: {'; '.join(names)}"
        if names
        else f"none of {len(results)} rows"
    )


def about(command):
    """Describe the date, the command, the machine and its load."""
    details = describe_environment(command, Path(gettempdir()))
    platform = "; ".join(details[name] for name in ("machine", "system", "thirdvote"))
    return (
        f"{details['date']}, by {details['command']} on {platform}; "
        f"{os.getloadavg()[0]:.1f} other processes wanted a core when it began."
    )


def write(tables, summary_text):
    """Save the summary and the tables, and regenerate the documents."""
    sections = {"summary": summary_text.splitlines()} | {
        name: [*TABLE_HEADER.splitlines(), *(result.row() for result in results)]
        for name, results in tables.items()
    }
    ABUSE_PATH.write_text(
        json.dumps(sections, indent=1, ensure_ascii=False) + "\n", encoding="utf-8"
    )
    documents.main()
