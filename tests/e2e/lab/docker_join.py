"""Enrolls a lab cluster with the command that an arbitrator in a container has printed."""

import re

from tests.e2e.lab.joining import CLUSTER_NAME
from tests.e2e.lab.terminal import Terminal
from thirdvote.explain.phrases.node_commands import ADDRESS_PLACEHOLDER

CONFIRMATION_PROMPT = "Type y or n: "


def paste_join_command(lab, enroll_output):
    """Run the command from `enroll open` or the dashboard on the first node."""
    match = re.search(r"^ *(curl .*)", enroll_output, re.MULTILINE)
    assert match, enroll_output
    # A container does not know its host's address, so `enroll open` asks the user to fill it in.
    command = match[1].replace(ADDRESS_PLACEHOLDER, lab.arbitrator.address)
    with Terminal(lab.nodes[0]) as terminal:
        status, output = terminal.run(command, (CONFIRMATION_PROMPT, "y\n"))
    assert status == 0, output
    assert f"the cluster '{CLUSTER_NAME}' has its third vote" in output
