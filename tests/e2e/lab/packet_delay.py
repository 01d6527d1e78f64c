"""Delays the packets that a machine sends to one peer, on kernels that have no netem.

Usage: packet_delay.py OWN_ADDRESS PEER_ADDRESS SECONDS {all,encrypted}

Unlike a TCP proxy, this also delays handshakes and acknowledgements, and it applies to connections
that are already open. With `encrypted`, only packets that begin with an encrypted TLS record wait.
The device and its route disappear with the process.
"""

import asyncio
import fcntl
import os
import socket
import struct
import subprocess
import sys
from pathlib import Path

TUN_PATH = Path("/dev/net/tun")
DEVICE = "slow"
READY_TEXT = "ready"

# These values are from linux/if_tun.h.
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000

# The content type "application data", followed by the record version of TLS 1.2 and 1.3.
ENCRYPTED_RECORD_PREFIX = b"\x17\x03\x03"


def is_encrypted(packet):
    """Return whether an IPv4 packet carries TCP data that begins with an encrypted TLS record."""
    if packet[9] != socket.IPPROTO_TCP:
        return False
    segment = packet[(packet[0] & 0x0F) * 4 :]
    payload = segment[(segment[12] >> 4) * 4 :]
    return payload.startswith(ENCRYPTED_RECORD_PREFIX)


def divert_packets(address, peer_address):
    """Route the packets for the peer into a new TUN device, and return its file descriptor."""
    device = os.open(TUN_PATH, os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
    # The peer's packets still arrive on "lan", and the reverse path filter would drop them.
    for interface in ("all", "lan"):
        Path(f"/proc/sys/net/ipv4/conf/{interface}/rp_filter").write_text("0", encoding="ascii")
    subprocess.run(["ip", "link", "set", DEVICE, "up"], check=True)
    subprocess.run(["ip", "route", "add", peer_address, "dev", DEVICE, "src", address], check=True)
    return device


async def delay_packets(address, peer_address, seconds, selection):
    """Pass on all packets for the peer, until the process is killed."""
    loop = asyncio.get_running_loop()
    sender = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
    sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lan")
    device = divert_packets(address, peer_address)

    def on_packet():
        packet = os.read(device, 65_536)
        # The kernel also sends IPv6 router solicitations to a new device.
        if packet[0] >> 4 != 4:
            return
        delay_s = float(seconds) if selection == "all" or is_encrypted(packet) else 0
        loop.call_later(delay_s, sender.sendto, packet, (peer_address, 0))

    loop.add_reader(device, on_packet)
    print(READY_TEXT, flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(delay_packets(*sys.argv[1:]))
