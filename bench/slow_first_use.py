"""Checks that a new user's steps succeed at the first try when the arbitrator's host is slow.

The arbitrator, its children, its commands and the container's health check share one CPU quota, as
in `bench.slow_host`. The nodes and the browser run at full speed.
"""

from __future__ import annotations

import argparse
import html
import json
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event

from bench.slow_host import OPTIONS, build_confinement, compile_bytecode, create_cgroup, slow_down
from tests.e2e.lab.arbitrator import DATA_DIR, ThirdvoteArbitrator
from tests.e2e.lab.debian import ENVIRONMENT, ROOT
from tests.e2e.lab.namespaces import LabCommandError
from tests.e2e.lab.proxmox import ProxmoxLab, ProxmoxNode, proxmox_lab
from tests.e2e.lab.proxmox_boot import prepare_boots
from tests.e2e.lab.requirements import get_nodes_skip_reason
from tests.support.waiting import poll_until

# Several times as long as the enrolment process keeps running without requests.
IDLE_TIMEOUT_S = 300

# The password that the user chooses.
PASSWORD = "a slow but steady host"


@contextmanager
def step(name: str) -> Iterator[None]:
    """Print how long the block takes, and whether it fails."""
    started_at = time.monotonic()
    outcome = "FAILED"
    try:
        yield
        outcome = "ok"
    finally:
        print(f"{time.monotonic() - started_at:6.1f} s  {outcome:6}  {name}", flush=True)


def find(pattern: str, text: str) -> str:
    """Return the first group of a pattern that must occur in a page or log."""
    match = re.search(pattern, text)
    if match is None:
        raise LookupError(f"{pattern} is not in:\n{text}")
    return html.unescape(match[1])


def browse(host: ThirdvoteArbitrator, path: str, **form: str) -> str:
    """Get a page of the dashboard, or post a form. Return the page to which that leads."""
    cookies = host.folder / "cookies"
    options = ["-fsSkL", "--noproxy", "*", "-H", "Accept: text/html", "-b", cookies, "-c", cookies]
    for name, value in form.items():
        options += ["--data-urlencode", f"{name}={value}"]
    return str(host.run("curl", *options, f"https://{host.address}:5480{path}"))


def run_on_node(node: ProxmoxNode, line: str) -> None:
    """Run a line that must succeed. Unlike `node.shell`, this has no time limit of its own."""
    command = node.command("sh", "-c", line)
    subprocess.run(command, env=ENVIRONMENT, stdout=sys.stderr, check=True)


def read_health_limit(name: str) -> int:
    """Return a duration of the health check in the Compose file, in seconds."""
    return int(find(rf" {name}: (\d+)s", (ROOT / "compose.yaml").read_text(encoding="utf-8")))


def check_health(host: ThirdvoteArbitrator, stop: Event) -> None:
    """Run health checks as Docker does. They may fail only while the arbitrator starts."""
    may_fail_until = time.monotonic() + read_health_limit("start_period")
    while not stop.wait(read_health_limit("interval")):
        try:
            with step("(health check)"):
                host.run(
                    "timeout", str(read_health_limit("timeout")), *host.program, "doctor", "--quick"
                )
            may_fail_until = 0
        except LabCommandError:
            if time.monotonic() >= may_fail_until:
                raise


def get_command_in_browser(host: ThirdvoteArbitrator) -> str:
    with step("first start, until `dashboard --wait` prints the link"):
        host.thirdvote("dashboard", "--wait")
    with step("login page"):
        find('(name="code")', browse(host, "/login"))
    with step("first login"):
        code = find(r"setup code: (\S+)", (host.logs / "slow.log").read_text(encoding="utf-8"))
        page = browse(host, "/login", code=code, password=PASSWORD, again=PASSWORD)
        csrf = find('name="csrf" value="(.+?)"', page)
    with step("Show the command"):
        page = browse(host, "/act/open-window", csrf=csrf, next="/enrol", for_s="900")
        return find('<pre id="paste".*?>(.+?)</pre>', page)


def get_command_in_shell(host: ThirdvoteArbitrator) -> str:
    with step("first start, until `dashboard` prints the link"):
        host.thirdvote("dashboard")
    with step("`enroll open`"):
        return str(json.loads(host.thirdvote("enroll", "open", "--json"))["join_command"])


def is_enrolment_idle(host: ThirdvoteArbitrator) -> bool:
    with host.control_client() as client:
        return bool(client.request({"command": "status"})["status"]["enrolment"]["idle"])


def follow_steps(lab: ProxmoxLab, folder: Path, uses_browser: bool) -> None:
    host = lab.arbitrator
    command = get_command_in_browser(host) if uses_browser else get_command_in_shell(host)
    with step("pasted command, until three votes"):
        run_on_node(lab.nodes[0], f"{command} --yes")
        lab.wait_for_votes(3)
    if uses_browser:
        (host.folder / "cookies").unlink()
        with step("later login"):
            find('name="csrf" value="(.+?)"', browse(host, "/login", password=PASSWORD))
    with step("(the lab lets a stale node boot alone)"):
        boots = prepare_boots(lab, "corosync-qdevice", folder)
        boots.boot_stale()
    # Weeks later, the enrolment process would not be running.
    with step("(the enrolment process exits)"):
        host.thirdvote("enroll", "close")
        poll_until(lambda: is_enrolment_idle(host), "enrolment is idle", IDLE_TIMEOUT_S, 10)
    with step("takeover"):
        run_on_node(boots.pve1, "echo yes | /usr/local/sbin/thirdvote-take-over")
    with step("`clusters` confirms the takeover"):
        if not boots.cluster["marked"]:
            raise LookupError("the arbitrator was not notified of the takeover")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.slow_first_use", description=__doc__)
    parser.add_argument("--factor", type=int, default=50)
    parser.add_argument("--shell", action="store_true", help="use commands, not the dashboard")
    arguments = parser.parse_args()
    if reason := get_nodes_skip_reason():
        print(f"error: {reason}", file=sys.stderr)
        return 1
    compile_bytecode()
    with (
        create_cgroup() as cgroup,
        tempfile.TemporaryDirectory() as folder,
        proxmox_lab("trixie", Path(folder)) as lab,
        ThreadPoolExecutor() as executor,
    ):
        # Replace the lab's arbitrator with a slow one that has no data.
        host = lab.arbitrator
        host.stop_server()
        shutil.rmtree(host.authority.parent)
        slow_down(cgroup, arguments.factor)
        host.program = (
            *build_confinement(cgroup),
            "env",
            f"THIRDVOTE_DATA={DATA_DIR}",
            *host.program,
        )
        # Like `docker compose up -d`, this does not wait for the start.
        options = (*OPTIONS, "--enroll-address", host.address)
        host.server = host.start("slow", *host.program, "serve", *options)
        stop = Event()
        health = executor.submit(check_health, host, stop)
        try:
            follow_steps(lab, Path(folder), uses_browser=not arguments.shell)
        finally:
            stop.set()
            print((host.logs / "slow.log").read_text(encoding="utf-8"), file=sys.stderr)
        health.result()
        with step("stop"):
            host.stop_server()
    return 0


if __name__ == "__main__":
    sys.exit(main())
