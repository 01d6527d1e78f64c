"""List the dashboard's Prometheus metrics, without starting a dashboard."""

from __future__ import annotations

import re

from prometheus_client import CollectorRegistry, generate_latest

from thirdvote.api.shapes import Certificates, Group, Ledger, OwnCertificate, Status
from thirdvote.dashboard.state.event_counters import EventCounters
from thirdvote.dashboard.state.live_state import LiveState
from thirdvote.dashboard.web import metrics

TIME = "2026-01-01T00:00:00+00:00"
CERTIFICATE = OwnCertificate(subject="CN=example", valid_until=TIME)

# The dashboard omits a metric of the arbitrator that has no value, so the optional ones are set.
STATUS = Status(
    version="0.0.0",
    started_at=TIME,
    uptime_s=0.0,
    listen="[::]:5403",
    tls="required",
    client_certificate=True,
    handover="safe",
    connections=0,
    connections_max=1,
    clusters=0,
    ledger=Ledger(state="ok", problem=None, hint=None, records=0, commits=1, last_commit_ms=1.0),
    certificates=Certificates(server=CERTIFICATE, authority=CERTIFICATE),
    group=Group(name="default", leads=True, leader="example", since=TIME, term=1),
)


def list_metrics() -> list[tuple[str, str, str]]:
    """Return the name, type and help text of each metric, except for the process metrics."""
    families = [
        *metrics.arbitrator_metrics(STATUS, problem_count=0),
        *metrics.cluster_metrics((), 0),
        metrics.certificate_metric((), frozenset()),
        *metrics.event_metrics_since_start(EventCounters(LiveState())),
    ]
    registry = CollectorRegistry()
    registry.register(metrics.MetricsCollector(iter(families)))
    # Parse the encoded text, because encoding adds suffixes such as `_total` to the names.
    text = generate_latest(registry).decode()
    headers = re.findall(r"^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)$", text, re.MULTILINE)
    return [(name, kind, help_text) for name, help_text, kind in headers]
