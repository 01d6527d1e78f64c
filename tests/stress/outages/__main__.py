"""`python -m tests.stress.outages FILE`: outages of two real Corosync nodes, and what people are
told of them, as a table in FILE.
"""

import argparse
import re
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

from tests.e2e.lab.certificates import CertificateCache
from tests.e2e.lab.cpu_limit import remove_stale_cgroups
from tests.e2e.lab.requirements import get_nodes_skip_reason
from tests.stress.outages.scenes import SCENES, running_stage

ALONE = "alone"
WITH_NEIGHBOUR = "beside a healthy cluster"


# Wait out the arbitrator's startup, during which it suppresses reports that its own start may have
# caused, and earlier votes may still count.
STARTUP_WAIT_S = 45.0

# How much of an error is printed.
MAX_ERROR_CHARACTERS = 200


def parse_arguments():
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m tests.stress.outages", description=__doc__)
    parser.add_argument("file", type=Path, help="for the table, in Markdown")
    parser.add_argument(
        "--scene", choices=SCENES, action="append", help="only this scene (may be repeated)"
    )
    parser.add_argument(
        "--cluster",
        choices=(ALONE, WITH_NEIGHBOUR),
        action="append",
        help="only so (default: both)",
    )
    parser.add_argument(
        "--jobs",
        type=int,
        default=4,
        help="scenes side by side: most of a scene is waiting (default 4)",
    )
    return parser.parse_args()


def play(name, variant, directory, certificates):
    """Run one scene, and return its captures, or the error as a string."""
    try:
        with running_stage(directory, certificates, variant == WITH_NEIGHBOUR) as stage:
            time.sleep(STARTUP_WAIT_S)
            SCENES[name](stage)
            return stage.captures
    except Exception as error:
        return "\n".join([f"{error}" or repr(error), *getattr(error, "__notes__", ())])


def format_table(results):
    """Format a row for each report of each capture. Times count from the start of the outage."""
    rows = ["| scene | cluster | moment | teller | at | says |", "|---|---|---|---|---:|---|"]
    for (name, variant), captures in results.items():
        for capture in captures:
            for source, report in capture.reports.items():
                rows.append(
                    f"| {name} | {variant} | {capture.moment} | {source} | "
                    f"{report.at - capture.started_at:.0f} s | {_cell(report.lines)} |"
                )
    return "\n".join(rows) + "\n"


def _cell(lines):
    return "<br>".join(re.sub(r"([|<\\])", r"\\\1", line) for line in lines) or "(nothing)"


def _summarize_error(error_text):
    """Save an error to a file, and return its beginning and the path."""
    if not error_text:
        return ""
    with tempfile.NamedTemporaryFile(
        "w", prefix="thirdvote-outages-", suffix=".txt", delete=False, encoding="utf-8"
    ) as file:
        file.write(error_text)
    return f"failed: {error_text[:MAX_ERROR_CHARACTERS]}; see {file.name}"


def main():
    """Run the selected scenes in parallel, rewriting the table after each one."""
    arguments = parse_arguments()
    if reason := get_nodes_skip_reason():
        print(f"error: {reason}", file=sys.stderr)
        return 1
    arguments.file.parent.mkdir(parents=True, exist_ok=True)
    runs = [
        (name, variant)
        for name in arguments.scene or SCENES
        for variant in arguments.cluster or (ALONE, WITH_NEIGHBOUR)
    ]
    results = {}
    started_at = time.monotonic()
    with (
        tempfile.TemporaryDirectory(prefix="thirdvote-outages-") as directory,
        ThreadPoolExecutor(arguments.jobs) as pool,
    ):
        certificates = CertificateCache(Path(directory, "certificates"))
        futures = {
            pool.submit(play, *run, Path(directory, str(number)), certificates): run
            for number, run in enumerate(runs)
        }
        for finished in as_completed(futures):
            run = futures[finished]
            results[run] = finished.result()
            error_text = results[run] if isinstance(results[run], str) else ""
            minutes = (time.monotonic() - started_at) / 60
            status = _summarize_error(error_text) or "told"
            print(f"{minutes:5.1f} min  {', '.join(run)}: {status}", flush=True)
            successful = {
                run: results[run] for run in runs if not isinstance(results.get(run, ""), str)
            }
            arguments.file.write_text(format_table(successful), encoding="utf-8")
    remove_stale_cgroups()
    return 0 if len(successful) == len(runs) else 1


if __name__ == "__main__":
    sys.exit(main())
