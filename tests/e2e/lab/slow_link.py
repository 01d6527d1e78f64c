"""Slows down the link between two lab machines, by running `packet_delay.py` on the sender."""

from tests.e2e.lab import packet_delay
from tests.e2e.lab.namespaces import START_TIMEOUT_S
from tests.support.waiting import poll_until


def delay_packets(sender, receiver, seconds, *, only_encrypted=False):
    """Delay one direction of a link until the returned program ends. A sender can run one."""
    selection = "encrypted" if only_encrypted else "all"
    arguments = (sender.address, receiver.address, seconds, selection)
    program = sender.start("delay", sender.python, "-I", "-S", packet_delay.__file__, *arguments)
    poll_until(
        lambda: packet_delay.READY_TEXT in program.log.read_text(encoding="utf-8").splitlines(),
        f"the link from {sender.name} to {receiver.name} is slow",
        START_TIMEOUT_S,
    )
    return program
