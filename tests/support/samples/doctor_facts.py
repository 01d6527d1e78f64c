"""Observations of healthy hosts for tests of `doctor`, which override single fields."""

from __future__ import annotations

import os
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

from tests.support.samples.clusters import build_cluster
from thirdvote import __version__
from thirdvote.doctor.checks import Observations
from thirdvote.doctor.observations import (
    ArbitratorFacts,
    CertificateSummary,
    ControlSocketState,
    DaemonFacts,
    DatabaseFacts,
    FileSystem,
    NodeFacts,
    ProbeResult,
    ProbeStage,
    SystemdUnit,
)
from thirdvote.explain.findings import Finding
from thirdvote.node_setup.execution.host import LocalHost
from thirdvote.node_setup.nodes.running_cluster import MemberReport, QuorumStatus

NOW = datetime(2026, 11, 25, 12, tzinfo=UTC)

AUTHORITY = CertificateSummary(
    "thirdvote CA", "thirdvote CA", NOW - timedelta(9), NOW + timedelta(3650), "aa" * 32, "1"
)
SERVER = CertificateSummary(
    "Qnetd Server", "thirdvote CA", NOW - timedelta(9), NOW + timedelta(365), "bb" * 32, "2"
)
CLUSTER = CertificateSummary(
    "office", "thirdvote CA", NOW - timedelta(9), NOW + timedelta(365), "cc" * 32, "3"
)

CONF = """\
totem {
  version: 2
  cluster_name: office
  config_version: 5
  secauth: on
}
nodelist {
  node {
    name: n1
    nodeid: 1
    ring0_addr: 192.0.2.1
  }
  node {
    name: n2
    nodeid: 2
    ring0_addr: 192.0.2.2
  }
}
quorum {
  provider: corosync_votequorum
  device {
    model: net
    votes: 1
    timeout: 2500
    net {
      tls: on
      host: 192.0.2.20
      algorithm: ffsplit
    }
  }
}
"""

DEVICE = DaemonFacts(
    "Connected", True, "192.0.2.20:5403", "Fifty-Fifty split", "Supported", 2500, "", "now"
)

PROBE = ProbeResult(
    ProbeStage.ALL,
    server_tls="required",
    used_tls=True,
    round_trip_s=0.001,
    server_certificate=SERVER,
    server_has_trusted_issuer=True,
)

UNITS = (SystemdUnit("corosync", True, True), SystemdUnit("corosync-qdevice", True, True))

STATUS: dict[str, Any] = {
    "version": __version__,
    "uptime_s": 20.0,
    "tls": "required",
    "client_certificate": True,
    "test_algorithm": False,
    "connections": 2,
    "connections_max": 16_000,
    "ledger": {
        "state": "ok",
        "problem": None,
        "hint": None,
        "past_complete": True,
        "path": "/var/lib/thirdvote/server/db",
    },
    "history": {"problem": None},
    "certificates": {"warnings": []},
    "enrolment": {"pid": 1, "always": False},
}


def make_quorum_status(*flags, quorate=True, own=1):
    """Return a quorum status in which nodes 1, 2 and so on have these quorum device flags.

    `own` is the ID of the local node.
    """
    members = {
        node_id: MemberReport(1, node_flags or None)
        for node_id, node_flags in enumerate(flags, start=1)
    }
    return QuorumStatus(own, quorate, 3, len(flags) + 1, 2, members, 1)


# The status of a node that was made quorate without its peer and without the arbitrator.
LONE_NODE_QUORUM = QuorumStatus(1, True, 1, 1, 1, {1: MemberReport(1, None)}, None)


def make_node_facts(**changes):
    """Return the facts of a healthy node, with these fields changed."""
    healthy = NodeFacts(
        where="n1",
        conf_path="/etc/corosync/corosync.conf",
        conf_text=CONF,
        units=UNITS,
        runtime_conf={
            "totem.config_version": "5",
            "quorum.device.net.host": "192.0.2.20",
            "quorum.device.votes": "1",
        },
        quorum=make_quorum_status("A,V,NMW", "A,V,NMW"),
        daemon=DEVICE,
        database=DatabaseFacts(
            True,
            0o770,
            authorities=(AUTHORITY,),
            certificate=CLUSTER,
            has_key=True,
            has_trusted_issuer=True,
        ),
        addresses=("192.0.2.1",),
        arbitrator_addresses=("192.0.2.20",),
        probe=PROBE,
    )
    return replace(healthy, **changes)


def make_arbitrator_facts(**changes):
    """Return the facts of a healthy arbitrator, with these fields changed."""
    healthy = ArbitratorFacts(
        where="this host",
        is_stock=False,
        data_dir="/var/lib/thirdvote",
        control_state=ControlSocketState.RESPONDING,
        status=STATUS,
        clusters=(build_cluster(),),
        listen_port=5403,
        file_system=FileSystem(1 << 40, "ext4", False),
        fingerprints=(AUTHORITY.fingerprint, SERVER.fingerprint),
        addresses=("192.0.2.20",),
        may_be_node=True,
    )
    return replace(healthy, **changes)


def make_observations(*nodes, arbitrators=(), **changes):
    """Return the observations of a `doctor` run on these nodes and arbitrators."""
    return replace(Observations(NOW, arbitrators, nodes), **changes)


def get_problem_ids(findings):
    """Return the IDs of the findings that report a problem."""
    return [finding.kind.id for finding in findings if finding.kind.level]


def get_only_finding(findings, kind):
    """Return the finding with this ID, and assert that there is exactly one."""
    matches: list[Finding] = [finding for finding in findings if finding.kind.id == kind]
    assert len(matches) == 1, matches
    return matches[0]


class FakeRootHost(LocalHost):
    """The local host, with Corosync's and systemd's directories mapped into `root`.

    Each keyword argument replaces a program by a shell script. Underscores stand for hyphens.
    """

    def __init__(self, root, **programs):
        super().__init__("n1")
        self.root = root
        self._programs = root / "programs"
        self._programs.mkdir(parents=True)
        (root / "corosync").mkdir()
        for name, script in programs.items():
            path = self._programs / name.replace("_", "-")
            path.write_text(f"#!/bin/sh\n{script}\n")
            path.chmod(0o755)

    def run(self, *command, data=b""):
        return super().run(
            "env",
            f"PATH={self._programs}:{os.environ['PATH']}",
            *map(self._map_paths, command),
            data=data,
        )

    def _map_paths(self, word):
        directories = {
            "/etc/corosync": "corosync",
            "/etc/debian_version": "debian_version",
            "/etc/pve": "pve",
            "/etc/systemd/system": "units",
            "/run/systemd": "systemd",
            "/usr/local/sbin": "sbin",
        }
        for original, replacement in directories.items():
            word = word.replace(original, str(self.root / replacement))
        return word
