"""Query the arbitrator for feedback to a cluster that is joining or reporting its timeouts.

All functions block. `control` is the path of the arbitrator's control socket.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from thirdvote.common.snapshot import fetch_cluster, fetch_snapshot
from thirdvote.control_client import ControlClient
from thirdvote.core.model.cluster import Cluster
from thirdvote.core.portable.bootstrap_command import format_outdated_settings
from thirdvote.core.portable.outlook import NO_RISKS, Promise
from thirdvote.errors import UserError
from thirdvote.explain.plan.risks import advise_on_proxy, assess_outlook


def get_join_advice(control: Path, cluster: str) -> str:
    """Return advice on the settings for a cluster that has just joined.

    The result is empty if there is none, or if the arbitrator does not respond.
    """
    snapshot = _fetch_cluster(control, cluster)
    if snapshot is None:
        return ""
    hints = (format_outdated_settings(_get_contradictions(snapshot)), advise_on_proxy(snapshot))
    return ". Also, ".join(hint for hint in hints if hint)


def get_report_feedback(control: Path, cluster: str) -> dict[str, Any]:
    """Return the settings that contradict a cluster's timeouts, and its outlook."""
    snapshot = _fetch_cluster(control, cluster)
    outlook = NO_RISKS if snapshot is None else assess_outlook(snapshot)
    return {
        "contradicting_settings": () if snapshot is None else _get_contradictions(snapshot),
        "after_failure_s": outlook.failover_s,
        "risks": [
            {"id": risk.id, "summary": risk.summary, "text": risk.sentence, "remedy": risk.remedy}
            for risk in outlook.risks
            if risk.voids is Promise.SURVIVAL
        ],
    }


def _get_contradictions(cluster: Cluster) -> Sequence[str]:
    return () if cluster.times is None else cluster.times.contradicting_settings


def _fetch_cluster(control: Path, name: str) -> Cluster | None:
    """Return a cluster's snapshot, or None if it is offline or the arbitrator does not respond."""
    with suppress(UserError), ControlClient(control) as client:
        return fetch_cluster(client, name)
    return None


def group_nodes_by_certificate(
    control: Path, cluster: str, serial_number: str
) -> tuple[list[int], list[int]]:
    """Return the IDs of the connected nodes that use this certificate, and those that use another.

    A node that needs no certificate is in the first list.

    Raises:
        UserError: If the arbitrator does not respond.
    """
    with ControlClient(control) as client:
        snapshot = fetch_cluster(client, cluster)
        in_use = client.request({"command": "certificates", "cluster": cluster})["certificates"]
    others = {entry["node"] for entry in in_use if entry["serial_number"] != serial_number}
    connected = [] if snapshot is None else [node.node for node in snapshot.nodes]
    return [node for node in connected if node not in others], sorted(others)


def explain_rejection(control: Path, cluster: str) -> tuple[str, str]:
    """Return the message and hint of the cluster's latest rejection, or two empty strings.

    Raises:
        UserError: If the arbitrator does not respond.
    """
    with ControlClient(control) as client:
        rejections = fetch_snapshot(client, cluster).rejections
    if not rejections:
        return "", ""
    latest = max(rejections, key=lambda rejection: rejection.last or "")
    return latest.text, latest.remedy
