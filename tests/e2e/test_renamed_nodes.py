"""Tests that a node name never selects the wrong machine after nodes are renamed."""

import json
import re

import pytest

from tests.e2e.lab.joining import CLUSTER_NAME, joining_lab
from tests.e2e.lab.pasting import paste

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def lab(real_nodes, tmp_path_factory):
    """A joined cluster of the nodes n1 and n2."""
    with joining_lab(tmp_path_factory.mktemp("names")) as lab:
        result = paste(lab, lab.token(), "--yes")
        assert result.status == 0, result.output
        yield lab


def node_ids_by_name(lab):
    entries = json.loads(lab.arbitrator.thirdvote("name", CLUSTER_NAME, "--json"))
    return {entry["name"]: entry["node"] for entry in entries}


def select_by_name(lab, name):
    """Return the output of a command that selects a node by this name."""
    _, output = lab.on(lab.arbitrator, "name", CLUSTER_NAME, f"{name}=")
    return output


def rename_nodes(lab, *new_names):
    """Change the nodes' names in corosync.conf, and reload it."""
    remaining = iter(new_names)
    text = re.sub(r"( name: )\w+", lambda match: match[1] + next(remaining), lab.nodes[0].conf)
    text = re.sub(r"(?<=config_version: )\d+", lambda match: str(int(match[0]) + 1), text)
    for node in lab.nodes:
        (node.etc / "corosync.conf").write_text(text)
    lab.nodes[0].reload()


def test_name_is_ambiguous_after_renamed_node_restarts(lab):
    assert "n2" in select_by_name(lab, "n2")

    # Node 1 takes over the name of node 2.
    rename_nodes(lab, "n2", "attic")
    lab.nodes[0].run("systemctl", "restart", "corosync-qdevice")

    lab.wait(
        lambda: "n2 was node 2 when the cluster reported its names" in select_by_name(lab, "n2"),
        "the name is reported as ambiguous",
    )
    for node in lab.nodes:
        assert f"node {node.number} is at {node.address}" in select_by_name(lab, "n2")


@pytest.mark.parametrize("task", ["join", "tune"])
def test_pasting_command_again_updates_names(lab, task):
    rename_nodes(lab, "n2", f"after{task}")

    result = paste(lab, lab.token(CLUSTER_NAME, "--replace"), task, "--yes")

    assert result.status == 0, result.output
    assert node_ids_by_name(lab) == {"n2": 1, f"after{task}": 2}
