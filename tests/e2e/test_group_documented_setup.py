"""Tests for a group that was set up by following docs/redundant-arbitrators.md.

They run the commands from that document, and the hints that the arbitrators print.
"""

import re
import shutil
import signal
import sys
from contextlib import contextmanager
from pathlib import Path
from textwrap import dedent

import pytest

from tests.e2e.lab.etcd_members import retry_member_changes
from tests.e2e.lab.group import GROUP_DNS_NAME, Group, Host, query_arbitrator, wait
from tests.e2e.lab.machine import PERSISTENT_DIRS
from tests.e2e.lab.network import Switch
from tests.style.tree import ROOT
from tests.support.servers.etcd import needs_etcd
from thirdvote.core.settings.etcd_url import HEALTH_HINT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600), needs_etcd]

GROUP_DOC = (ROOT / "docs" / "redundant-arbitrators.md").read_text(encoding="utf-8")
NAMES = "one", "two", "three"


def console_block(text):
    """Return the document's console block that contains `text`."""
    blocks = re.findall(r"```console\n(.*?)```", GROUP_DOC, re.DOTALL)
    return next(dedent(block) for block in blocks if text in block)


# Emulates the document's commands for the etcd container on a host without Docker.
FAKE_DOCKER_SCRIPT = """docker() {
  case $1 in
    exec) shift 2; "$@" ;;
    volume) rm -rf /var/lib/etcd ;;
  esac
}"""


class DocumentedHost(Host):
    """A host that is set up as documented, except that etcd comes from Debian's package."""

    def run_lines(self, name, text, hosts):
        """Run the lines of `text` that are for the host `name`, with the lab's addresses."""
        # Keep the lines with this host's prompt, and those without any, such as continuations.
        selected = re.findall(rf"^{name}# .*|^(?!\w+# ).*", text, re.MULTILINE)
        lines = "\n".join(line.removeprefix(f"{name}# ") for line in selected)
        for number, host in enumerate(hosts, 1):
            lines = lines.replace(f"192.0.2.2{number}", host.address)
        return self.run("bash", "-ec", f"cd /var/lib\n{FAKE_DOCKER_SCRIPT}\n{lines}")

    def write_etcd_env(self, hosts):
        name = NAMES[hosts.index(self)]
        text, _, _ = console_block("cat > etcd.env").partition("one# docker run")
        text = text.replace("NAME=one ADDRESS=192.0.2.21", f"NAME={name} ADDRESS={self.address}")
        self.run_lines("one", text, hosts)

    def start_etcd(self, hosts):
        if self.etcd is None or not self.etcd.running:
            if not (self.folder / "lib" / "etcd.env").exists():
                self.write_etcd_env(hosts)
            script = "set -a; . /var/lib/etcd.env; ETCD_DATA_DIR=/var/lib/etcd exec etcd"
            self.etcd = self.start("etcd", "bash", "-c", script)

    def run_hint(self, hint):
        """Run the command in a hint, and return its exit status and output.

        The ledger setting is passed in the environment, as in a container.
        """
        (command,) = re.findall(r"`(.*?)`", hint)
        *_, ledger_url = self.options
        setting = f"export PATH={Path(sys.executable).parent}:$PATH THIRDVOTE_LEDGER={ledger_url}"
        output = self.run("bash", "-c", f"{setting}; {command} 2>&1; echo $?")
        *_, status = output.split()
        return int(status), output


class DocumentedGroup(Group):
    kind = DocumentedHost


@contextmanager
def running_group(folder, *options):
    switch = Switch()
    group = DocumentedGroup(switch, folder)
    for host in group.hosts:
        # `run_hint` expects the ledger's URL to come last.
        *other_options, ledger_option, ledger_url = host.options
        host.options = (*other_options, *options, ledger_option, ledger_url)
    try:
        group.power_on()
        group.start_server()
        yield group
    finally:
        for host in group.hosts:
            host.end()
        switch.end()


def etcd_health(host):
    """Return for each etcd member whether it is healthy, as seen by this arbitrator."""
    status = query_arbitrator(host, "status")
    return status and [
        member["answers"] and member["has_leader"] for member in status["group"]["etcd"]
    ]


@pytest.fixture
def group(tmp_path):
    with running_group(tmp_path) as group:
        yield group


def test_lost_host_and_its_etcd_member_are_replaced(group):
    first, second, third = hosts = group.hosts
    status, _ = first.run_hint(HEALTH_HINT)
    assert status == 0

    # The third host loses its disk, and the health check names only that host.
    third.power_off()
    shutil.rmtree(third.folder)
    for folder in PERSISTENT_DIRS:
        (third.folder / folder).mkdir(parents=True)
    status, output = first.run_hint(HEALTH_HINT)
    assert status == 0
    assert [host.address in output for host in hosts] == [False, False, True]

    lines = console_block("member remove")
    first.run_lines("one", retry_member_changes(lines), hosts)
    third.power_on()
    third.write_etcd_env(hosts)
    before, after = re.findall(r"^three# .*\n", lines, re.MULTILINE)
    third.run_lines("three", before, hosts)
    group.start_server()
    third.run_lines("three", after, hosts)
    wait(lambda: etcd_health(first) == [True] * 3, "all members of etcd answer")

    second.power_off()
    assert group.leader() in (first, third), "the new member counts for the majority"
    wait(lambda: etcd_health(group.leader()) == [True, False, True], "two members answer")


def test_lost_etcd_restarts_empty_after_host_replacement(group):
    """On two hosts, etcd.env still has the line that is only meant for the first start."""
    first, second, third = hosts = group.hosts
    (first_start,) = re.findall(
        r"^three# (echo .*\n)", console_block("member remove"), re.MULTILINE
    )
    for host in (second, third):
        host.run("bash", "-ec", f"cd /var/lib; {first_start}")
    for host in hosts:
        host.etcd.signal(signal.SIGKILL)
        host.etcd.wait()
    wait(lambda: etcd_health(first) == [False] * 3, "the arbitrators miss etcd")

    for host in hosts:
        host.run_lines("one", console_block("docker volume rm"), hosts)
        assert not (host.folder / "lib" / "etcd").exists()
    group.start_server()
    wait(lambda: etcd_health(group.leader()) == [True] * 3, "all members of etcd answer")


def test_dashboard_links_point_to_leader(tmp_path):
    """The group's shared host name could resolve to any of the arbitrators."""
    options = ("--enroll-address", GROUP_DNS_NAME, "--dashboard", "5480")
    with running_group(tmp_path, *options) as group:
        leader = group.leader()
        other = next(host for host in group.hosts if host is not leader)
        leader_url = f"https://{leader.address}:5480"

        def leader_dashboards():
            status = query_arbitrator(other, "status")
            return status and [
                member["page"]
                for member in status["group"]["members"]
                if member["state"] == "leads"
            ]

        wait(lambda: leader_dashboards() == [leader_url], "the others know the leader's own page")
        assert leader.thirdvote("dashboard").startswith(f"{leader_url}/?token=")
