"""Name guests and their obstacles. The nodes send no text, so all sentences are ours.

The voting process logs these, so this module must not import the rest of `explain`.
"""

from __future__ import annotations

from collections.abc import Iterable

from thirdvote.core.model.cluster import Guest
from thirdvote.core.model.node_names import join_words
from thirdvote.core.portable import guest_states

# A longer list of guests ends with the number of the others.
MAX_LISTED_GUESTS = 3

# Each text suits one guest and several.
_OBSTACLE_TEXTS = {
    guest_states.DISK: "would stay down, because a disk is not on the other node",
    guest_states.ISO: "would stay down, because an ISO image is not on the other node",
    guest_states.OTHER: "would stay down, because something is missing on the other node",
    guest_states.HA: "would stay down, because HA is off, paused or in error",
    guest_states.OLD: "would start with old data, because the replica is out of date",
}


def format_guests(guests: Iterable[Guest]) -> str:
    """List guests, such as "VM 100, CT 101, VM 102 and 17 more"."""
    labels = [f"{guest.kind.upper()} {guest.vmid}" for guest in guests]
    others = labels[MAX_LISTED_GUESTS:]
    return join_words([*labels[:MAX_LISTED_GUESTS], *([f"{len(others)} more"] if others else [])])


def group_obstacles(guests: Iterable[Guest]) -> dict[str, list[Guest]]:
    """Return the guests that have an obstacle by its word, the worst first."""
    groups: dict[str, list[Guest]] = {word: [] for word in guest_states.OBSTACLES}
    for guest in guests:
        if guest.state in groups:
            groups[guest.state].append(guest)
    return {word: members for word, members in groups.items() if members}


def describe_obstacles(guests: Iterable[Guest]) -> list[str]:
    """Return a sentence for each kind of obstacle that these guests have."""
    return [
        f"{format_guests(members)} {_OBSTACLE_TEXTS[word]}"
        for word, members in group_obstacles(guests).items()
    ]
