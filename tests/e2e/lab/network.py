"""The network that connects the machines of a lab, and the faults that can be injected into it."""

from __future__ import annotations

from itertools import combinations, product

from tests.e2e.lab.namespaces import Namespaces, run

PARTITION_TABLE = "bridge partition"

# The size of a bare TCP acknowledgement over IPv4, with all TCP options. The shortest packet that
# carries a message over TLS has 88 bytes.
MAX_ACK_BYTES = 80


class Switch:
    """A Linux bridge in its own namespace. Each machine has a port that is named after it."""

    def __init__(self):
        self._namespaces = Namespaces("ip link add bridge type bridge\nip link set bridge up")
        self._unplugged_ports: set[str] = set()
        # The (sender, receiver) pairs whose packets are all dropped.
        self._blocked: list[tuple[str, str]] = []

    @property
    def pid(self):
        """The process that holds the switch's namespace."""
        return self._namespaces.pid

    def connect(self, port, machine, address, mac):
        """Connect `port` to a new interface "lan" of the machine.

        A rebooted machine passes the same `mac`, so that its neighbours' ARP caches stay valid.
        """
        peer = ["type", "veth", "peer", "name", port, "netns", str(self._namespaces.pid)]
        run(["ip", "link", "add", "lan", "address", mac, "netns", str(machine.pid), *peer])
        self._ip("link", "set", port, "master", "bridge", "up")
        run(machine.network_command("ip", "address", "add", f"{address}/24", "dev", "lan"))
        run(machine.network_command("ip", "link", "set", "lan", "up"))
        self._unplugged_ports.discard(port)

    def disconnect(self, port):
        """Delete the port, and with it the machine's interface."""
        self._ip("link", "delete", port)
        self._unplugged_ports.discard(port)

    def pull(self, port):
        """Pull the port's cable."""
        self._ip("link", "set", port, "down")
        self._unplugged_ports.add(port)

    def plug(self, port):
        """Plug the port's cable back in."""
        self._ip("link", "set", port, "up")
        self._unplugged_ports.discard(port)

    def partition(self, *partitions, lost=(), unanswered=()):
        """Drop the packets between partitions, atomically replacing any earlier rules.

        Args:
            partitions: Lists of ports. A port that is in none of them reaches all ports.
            lost: (sender, receiver) pairs whose packets are dropped in that direction only.
            unanswered: Like `lost`, but the sender's TCP acknowledgements still arrive.
        """
        blocked = []
        for first, second in combinations(partitions, 2):
            for port, peer in product(first, second):
                blocked += [(port, peer), (peer, port)]
        blocked += lost
        self._blocked = blocked

        rules = [f'iifname "{sender}" oifname "{receiver}" drop' for sender, receiver in blocked]
        rules += [
            f'iifname "{sender}" oifname "{receiver}" meta length > {MAX_ACK_BYTES} drop'
            for sender, receiver in unanswered
        ]
        self._replace_rules("\n".join(rules))

    def lose_packets(self, port, percent):
        """Drop a random share of the port's packets each way, replacing any earlier rules."""
        self._blocked = []
        rule = f'"{port}" numgen random mod 100 < {percent} drop'
        self._replace_rules(f"iifname {rule}\noifname {rule}")

    def connects(self, port, peer):
        """Return whether packets pass between two ports in both directions."""
        if not self._unplugged_ports.isdisjoint((port, peer)):
            return False
        return (port, peer) not in self._blocked and (peer, port) not in self._blocked

    def heal(self):
        """Remove the partition, and plug all cables back in."""
        self.partition()
        for port in list(self._unplugged_ports):
            self.plug(port)

    def end(self):
        self._namespaces.end()

    def _replace_rules(self, rules):
        chain = f"chain forward {{\ntype filter hook forward priority 0\n{rules}\n}}"
        # The first line creates the table if it is missing, so that deleting it cannot fail.
        script = (
            f"table {PARTITION_TABLE}\n"
            f"delete table {PARTITION_TABLE}\n"
            f"table {PARTITION_TABLE} {{\n{chain}\n}}\n"
        )
        run(self._namespaces.network_command("nft", "-f", "-"), text=script)

    def _ip(self, *arguments):
        run(self._namespaces.network_command("ip", *arguments))
