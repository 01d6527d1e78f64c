"""Three Docker hosts with a group of arbitrators, set up as in docs/redundant-arbitrators.md."""

import json
import re
import shutil
import sys
import time

from tests.e2e.lab.container import BASE_IMAGE
from tests.e2e.lab.docker_host import (
    CLONE_COMMAND,
    EXEC_POLL_INTERVAL_S,
    HOST_NETWORK_OVERRIDE,
    DockerHost,
)
from tests.e2e.lab.group import GROUP_DNS_NAME, NAME_SERVER_PATH, wait
from tests.e2e.lab.machine import Machine
from tests.e2e.lab.namespaces import LabCommandError
from tests.e2e.lab.terminal import Terminal
from tests.support.doc_commands import read_marked_blocks
from tests.support.servers.etcd import find_etcd_directory

HOST_NAMES = ("one", "two", "three")

# The last bytes of the addresses.
FIRST_HOST_NUMBER = 21
NAME_SERVER_NUMBER = 9

CTRL_C = "\x03"

# A prompt with a host name, and the command after it. A here-document spans several lines.
STEP_PATTERN = re.compile(r"^(\w+)[#$] (.*?)\n(?=\w+[#$] |\Z)", re.MULTILINE | re.DOTALL)


def get_doc_commands(name, *hosts):
    """Return the commands for these hosts from the code block in the docs that has this name."""
    block = read_marked_blocks()[name].replace("\\\n", "")
    return [command for host, command in STEP_PATTERN.findall(block) if host in hosts]


class GroupHost(DockerHost):
    """A Docker host that runs one arbitrator and one member of etcd."""

    def __init__(self, switch, folder, name):
        folder.mkdir()
        super().__init__(switch, folder, "trixie", FIRST_HOST_NUMBER + HOST_NAMES.index(name), name)

    def _substitutions(self):
        # "192.0.2.2" is the common prefix of the three hosts' addresses in the docs.
        return {
            **super()._substitutions(),
            "192.0.2.2": "10.91.0.2",
            "arbitrators.example.com": GROUP_DNS_NAME,
        }

    def build_etcd_image(self):
        """Build a stand-in for the published image of etcd."""
        (image,) = re.findall(r"\S+/etcd:\S+", read_marked_blocks()["start-etcd"])
        context = self.home / "etcd"
        context.mkdir()
        for program in find_etcd_directory("trixie").iterdir():
            shutil.copy(program, context)
        dockerfile = (
            f'FROM {BASE_IMAGE}\nCOPY etcd etcdctl /usr/local/bin/\nCMD ["/usr/local/bin/etcd"]\n'
        )
        (context / "Dockerfile").write_text(dockerfile, encoding="ascii")
        self.type_with_internet(f"cd ~/etcd && docker build -t {image} .")

    def power_on(self):
        super().power_on()
        use_name_server(self)

    def check_out(self):
        """Clone the repository, and build the image."""
        self.type(CLONE_COMMAND)
        (self.home / "thirdvote/compose.override.yaml").write_text(HOST_NETWORK_OVERRIDE)
        self.type("docker compose build")

    def start_etcd(self, *extra_commands):
        """Configure and start etcd as the docs say. `extra_commands` run just before the start."""
        set_variables, write_settings, start = get_doc_commands("start-etcd", "one")
        set_variables = set_variables.replace("one", self.name).replace("192.0.2.21", self.address)
        for line in ("cd", set_variables, write_settings, *extra_commands, start, "cd thirdvote"):
            self.type(line)

    def join(self, leader_host):
        """Join the group as the docs say for host `two`. Return the output after the join."""
        invitation = leader_host.type("docker exec -it thirdvote thirdvote enroll arbitrator")
        url = re.search(r"https://\S+", invitation)[0]
        assert f"//{leader_host.address}:" in url, (
            "the name that nodes have for all arbitrators leads to any of them"
        )
        join_command, *later_commands = get_doc_commands("group-in-docker", "two")
        _, _, set_address, set_network, *_ = get_doc_commands("group-in-docker", "one")
        self.type(set_address)
        self.type(set_network)
        with Terminal(self) as terminal:
            terminal.run("cd thirdvote")
            terminal.type(f"{join_command}\n")
            terminal.wait_for("URL: ")
            terminal.type(f"{url}\n")
            terminal.wait_for("joined the arbitrators")
            terminal.wait_for("has led since")
            terminal.type(CTRL_C)
            terminal.wait_for_prompt()
        return "".join(map(self.type, later_commands))

    @property
    def group(self):
        """The `group` object of `thirdvote status --json`, or None if that command fails."""
        try:
            status = self.run("docker", "exec", "thirdvote", "thirdvote", "status", "--json")
        except LabCommandError:
            return None
        return json.loads(status)["group"]


def wait_patiently(condition, description):
    """Like `wait`, for a condition that runs commands in containers."""

    def check_and_pause():
        result = condition()
        if not result:
            time.sleep(EXEC_POLL_INTERVAL_S)
        return result

    return wait(check_and_pause, description)


def wait_for_leader(hosts):
    """Wait until one of the hosts is the leader, and return it."""

    def find_leader():
        for host in hosts:
            group = host.group if host.on else None
            if group and group["leads"]:
                return host
        return None

    return wait_patiently(find_leader, "an arbitrator leads")


def start_name_server(switch, folder):
    """Start and return a machine that resolves the group's name to the three hosts."""
    server = Machine(switch, "names", NAME_SERVER_NUMBER, folder)
    server.power_on()
    addresses = (f"10.91.0.{FIRST_HOST_NUMBER + index}" for index in range(len(HOST_NAMES)))
    server.start("names", sys.executable, "-I", "-S", NAME_SERVER_PATH, *addresses)
    return server


def use_name_server(machine):
    """Make a machine use the lab's name server."""
    assert machine.suite, "it has this system's /etc"
    machine.run("sh", "-c", f"echo nameserver 10.91.0.{NAME_SERVER_NUMBER} > /etc/resolv.conf")
