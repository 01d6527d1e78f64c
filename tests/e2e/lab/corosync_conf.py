"""Changes corosync.conf on the running nodes of a `JoiningLab` or a `Cluster`."""

import re


def with_version(text, version):
    return re.sub(r"config_version: \d+", f"config_version: {version}", text)


def write_and_reload(lab, text):
    """Write `text` with a higher config_version to all nodes, and reload Corosync."""
    newer = with_version(text, config_version(lab.nodes[0].conf) + 1)
    for node in lab.nodes:
        (node.etc / "corosync.conf").write_text(newer)
    lab.nodes[0].reload()


def config_version(text):
    return int(re.findall(r"config_version: (\d+)", text)[0])
