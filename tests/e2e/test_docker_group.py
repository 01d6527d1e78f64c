"""Tests that set up and repair three arbitrators in Docker, as in docs/redundant-arbitrators.md.

Each test leaves the cluster with its third vote.
"""

import re
import shutil
import subprocess
import time
from functools import partial

import pytest

from tests.e2e.lab.docker_group import (
    HOST_NAMES,
    GroupHost,
    get_doc_commands,
    start_name_server,
    use_name_server,
    wait_for_leader,
    wait_patiently,
)
from tests.e2e.lab.docker_host import get_docker_skip_reason
from tests.e2e.lab.docker_join import paste_join_command
from tests.e2e.lab.etcd_members import retry_member_changes
from tests.e2e.lab.joining import CLUSTER_NAME, joining_lab
from tests.support.doc_commands import read_marked_blocks

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_800)]

SUITE = "trixie"

# Docker kills a container after 15 s.
MAX_STOP_TIME_S = 10.0


@pytest.fixture(scope="module")
def lab(real_nodes, tmp_path_factory):
    """A lab whose cluster joined the first arbitrator before the group was formed.

    `lab.hosts` lists the hosts of all arbitrators.
    """
    if reason := get_docker_skip_reason():
        pytest.skip(reason)
    directory = tmp_path_factory.mktemp("group")
    machines = []

    def create_first_host(switch):
        machines.append(start_name_server(switch, directory / "names"))
        builder = GroupHost(switch, directory / "images", HOST_NAMES[0])
        builder.copy_build_cache(tmp_path_factory)
        builder.build_etcd_image()
        machines.append(new_host(switch, directory, HOST_NAMES[0]))
        return machines[-1]

    try:
        with joining_lab(directory, suite=SUITE, arbitrator=create_first_host) as lab:
            _name_server, first_host = machines
            lab.hosts = [first_host]
            for node in lab.nodes:
                use_name_server(node)
            try:
                set_up_group(lab, directory)
                yield lab
            finally:
                machines += lab.hosts[1:]
    finally:
        for machine in machines:
            machine.end()
        # The images are large.
        shutil.rmtree(directory)


def new_host(switch, directory, name):
    host = GroupHost(switch, directory / name, name)
    host.copy_images_from(directory / "images")
    return host


def set_up_group(lab, directory):
    """Follow steps 1 to 4 of the manual."""
    host1 = lab.arbitrator
    for name in HOST_NAMES[1:]:
        host = new_host(lab.switch, directory, name)
        lab.hosts.append(host)
        host.power_on()
        host.start_server()
    for host in lab.hosts:
        host.check_out()
        host.start_etcd()

    # The cluster joins the first arbitrator while that is still alone.
    host1.type("docker compose up -d")
    enroll_output = host1.type_when_started("docker exec -it thirdvote thirdvote enroll open")
    paste_join_command(lab, enroll_output)

    # `GroupHost.join` takes the place of the last command.
    *lines, _enroll_arbitrator = get_doc_commands("group-in-docker", "one")
    for line in lines:
        host1.type(line)
    for host in lab.hosts[1:]:
        output = host.join(wait_for_leader(lab.hosts))
        assert "is a standby" in output

    # Enroll again, so that the nodes use the group's address.
    enroll_output = wait_for_leader(lab.hosts).type_when_started(
        f"docker exec -it thirdvote thirdvote enroll open --cluster {CLUSTER_NAME} --replace"
    )
    paste_join_command(lab, enroll_output)
    wait_for_all_votes(lab)


def wait_for_all_votes(lab):
    lab.wait(lambda: [node.quorum.total_votes for node in lab.nodes] == [3, 3], "three votes")


def wait_for_all_names(lab):
    """Wait until every arbitrator lists the whole group by host name."""

    def lists_all_names(host):
        return sorted(member["name"] for member in host.group["members"]) == sorted(HOST_NAMES)

    for host in lab.hosts:
        wait_patiently(partial(lists_all_names, host), f"{host.name} lists all arbitrators")


def wait_for_etcd(host):
    def all_members_respond():
        group = host.group
        return group and [member["answers"] for member in group["etcd"]] == [True] * 3

    wait_patiently(all_members_respond, "all members of etcd respond")


def test_arbitrators_are_named_after_their_hosts(lab):
    wait_for_all_names(lab)


def test_keepalived_check_succeeds_only_on_the_leader(lab):
    """Use the command that the manual gives for Docker."""
    (command,) = re.findall(r'in Docker: "(.*?)"', read_marked_blocks()["keepalived"])
    _docker_path, *arguments = command.split()

    def read_roles():
        groups = [host.group for host in lab.hosts]
        return [group and (group["leads"], group["term"]) for group in groups]

    def run_checks_within_one_term():
        """Return the roles and the results, or None if the leader has changed meanwhile."""
        roles = read_roles()
        succeeded = [
            subprocess.run(host.command("docker", *arguments), capture_output=True).returncode == 0
            for host in lab.hosts
        ]
        return (roles, succeeded) if all(roles) and roles == read_roles() else None

    roles, succeeded = wait_patiently(run_checks_within_one_term, "the leader stays the same")

    assert succeeded == [leads for leads, _term in roles]


def test_arbitrator_stops_promptly_during_takeover(lab):
    """A container's first process ignores signals for which it has no handler."""
    leader = wait_for_leader(lab.hosts)
    others = [host for host in lab.hosts if host is not leader]

    leader.run("docker", "stop", "thirdvote")
    for host in others:
        started_at = time.monotonic()
        host.run("docker", "stop", "thirdvote")
        assert time.monotonic() - started_at < MAX_STOP_TIME_S, host.name

    for host in lab.hosts:
        host.run("docker", "start", "thirdvote")
    wait_for_all_votes(lab)


def replace_member(host):
    """Run the manual's commands for a surviving host."""
    for command in get_doc_commands("lost-member", "one"):
        host.type(retry_member_changes(command))


def test_broken_etcd_member_is_replaced(lab):
    host1, _, host3 = lab.hosts
    host3.type(read_marked_blocks()["broken-member"])

    replace_member(host1)
    before_start, after_start = get_doc_commands("lost-member", "three")
    host3.start_etcd(before_start)
    host3.type(f"cd; {after_start}")

    wait_for_etcd(host1)
    wait_for_all_votes(lab)


def test_lost_host_is_replaced_with_its_etcd_member(lab):
    host1, host2, host3 = lab.hosts
    host3.power_off()
    shutil.rmtree(host3.folder)

    replace_member(host1)
    host3 = lab.hosts[2] = new_host(lab.switch, host1.folder.parent, HOST_NAMES[2])
    host3.power_on()
    host3.start_server()
    host3.check_out()
    before_start, after_start = get_doc_commands("lost-member", "three")
    host3.start_etcd(before_start)
    output = host3.join(wait_for_leader(lab.hosts))
    assert "is a standby" in output
    host3.type(f"cd; {after_start}")
    wait_for_etcd(host1)

    # The new member counts for etcd's majority.
    host2.power_off()
    wait_for_leader([host1, host3])
    wait_for_all_votes(lab)

    host2.power_on()
    host2.start_server()
    wait_for_all_names(lab)


def test_lost_etcd_is_repopulated(lab):
    for host in lab.hosts:
        for line in ("cd", *get_doc_commands("lost-etcd", "one")):
            host.type(line)
    for host in lab.hosts:
        host.start_etcd()

    wait_for_etcd(lab.hosts[0])
    wait_for_leader(lab.hosts)
    wait_for_all_votes(lab)
