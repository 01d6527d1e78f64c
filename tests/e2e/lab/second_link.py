"""Adds a second Corosync link to a running cluster, as docs/high-availability.md recommends."""

from tests.e2e.lab.corosync_conf import write_and_reload
from tests.e2e.lab.namespaces import run
from tests.support.waiting import poll_until

INTERFACE_TEXT = "  interface {\n    linknumber: 1\n  }\n"


def plug_direct_cable(lab):
    """Connect two nodes with a direct cable, which lasts until one of them loses power."""
    first, second = lab.nodes
    for node in lab.nodes:
        # After a power cut, the kernel can take a while to remove the old cable's other end.
        node.run("ip", "link", "delete", "direct", check=False)
    peer = ["peer", "name", "direct", "netns", str(second.pid)]
    run(["ip", "link", "add", "direct", "netns", str(first.pid), "type", "veth", *peer])
    for node in lab.nodes:
        node.run("ip", "address", "add", f"{_direct_address(node)}/24", "dev", "direct")
        node.run("ip", "link", "set", "direct", "up")


def add_second_link(lab):
    plug_direct_cable(lab)
    text = lab.nodes[0].conf.replace("totem {\n", f"totem {{\n{INTERFACE_TEXT}")
    for node in lab.nodes:
        lan_line = f"ring0_addr: {node.address}\n"
        text = text.replace(lan_line, f"{lan_line}    ring1_addr: {_direct_address(node)}\n")
    write_and_reload(lab, text)
    await_both_links(lab)


def await_both_links(lab):
    poll_until(lambda: all(count_links(node) == 2 for node in lab.nodes), "both links are up")


def _direct_address(node):
    return f"10.92.0.{node.number}"


def count_links(node):
    return node.run("corosync-cfgtool", "-s", check=False).split().count("connected")
