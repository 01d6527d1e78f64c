"""The configuration of a lab cluster."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from thirdvote.core.portable.quorum_device import DEFAULT_TOKEN_MS

NodeTlsMode = Literal["off", "on", "required"]
ServerTlsMode = Literal["off", "on", "req"]

# A token timeout for tests that do not measure a failover. With it, nodes start and detect a
# failure in a third of the default time.
QUICK_TOKEN_MS = 1000

# From that token timeout, Corosync would derive a ping timeout of 500 ms. A pause of 0.3 s on a
# busy machine could then take a link down. Keep the ping timeout of the default token instead.
QUICK_TOKEN_LINK_OPTIONS = """\
    knet_ping_interval: 250
    knet_ping_timeout: 1500
"""


@dataclass(frozen=True)
class Settings:
    """A cluster's settings. A value of None is left out of corosync.conf, to get the default."""

    cluster_name: str = "lab"
    algorithm: Literal["ffsplit", "lms", "2nodelms"] = "ffsplit"
    tls: NodeTlsMode = "on"
    token_ms: int = DEFAULT_TOKEN_MS
    timeout_ms: int | None = None
    sync_timeout_ms: int | None = None
    # How long the heuristics command takes to succeed.
    heuristics_s: float | None = None
    # Whether the token timeout is also written to the arbitrator's settings, as `token`.
    tells_token: bool = False
    # The Debian release that the nodes run: "bullseye" (11), "bookworm" (12), "trixie" (13), or ""
    # for the test host's programs. This is not part of corosync.conf.
    suite: str = ""
    # The IDs of the nodes that run `thirdvote node`. The others run Debian's corosync-qdevice.
    own_daemons: frozenset[int] = frozenset()

    @property
    def heuristics(self):
        """The shell script that the heuristics run."""
        return f"sleep {self.heuristics_s or 0}"

    def device_options(self):
        """Return the (key, value) pairs for the section quorum.device."""
        options = (
            # By default, the device has one vote fewer than there are nodes, which suits lms.
            ("votes", 1 if self.algorithm == "ffsplit" else None),
            ("timeout", self.timeout_ms),
            ("sync_timeout", self.sync_timeout_ms),
        )
        return ((key, value) for key, value in options if value is not None)

    def device_votes(self, nodes):
        """Return how many votes the device has in a cluster with this number of nodes."""
        return 1 if self.algorithm == "ffsplit" else nodes - 1
