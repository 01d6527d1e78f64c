"""Sample responses to the `status` command: a healthy one, and one for each kind of problem."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from tests.support.fakes.control_socket import STATUS
from tests.support.samples.groups import (
    HEALTHY_GROUP,
    make_closed_group,
    with_slow_etcd,
    with_third_arbitrator,
    with_unreachable_etcd,
)
from thirdvote.certificates.expiry_warning import CertificateWarning
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.dashboard.notify.alerting.alerts import find_arbitrator_alerts
from thirdvote.explain.findings import FindingKind
from thirdvote.explain.health.arbitrator_health import find_problems

HEALTHY_STATUS: dict[str, Any] = STATUS | {"connections": 4, "clusters": 1}

EXPIRY_WARNING = CertificateWarning("ca.crt expires on 2026-12-24", "renew it").as_json()

STATUS_BY_FINDING: dict[FindingKind, dict[str, Any]] = {
    kind: HEALTHY_STATUS | changes
    for kind, changes in {
        FindingKind.ETCD_FAILING: {"group": to_json(with_unreachable_etcd(1, 2, has_leader=False))},
        FindingKind.NO_ARBITRATOR_LEADS: {"group": to_json(make_closed_group())},
        FindingKind.ETCD_MEMBER_SILENT: {"group": to_json(with_unreachable_etcd(1))},
        FindingKind.ETCD_SLOW: {"group": to_json(with_slow_etcd())},
        FindingKind.ARBITRATOR_GONE: {"group": to_json(with_third_arbitrator())},
        FindingKind.ARBITRATOR_CLOCKS_DIFFER: {
            "group": to_json(
                with_third_arbitrator(state="stands_by", clock_s=9.0, clock_differs=True)
            )
        },
        FindingKind.ARBITRATOR_VERSIONS_DIFFER: {
            "group": to_json(with_third_arbitrator(state="stands_by", version="0.0.9"))
        },
        FindingKind.ARBITRATOR_CERTIFICATES_DIFFER: {
            "group": to_json(with_third_arbitrator(state="stands_by", authority="of-c"))
        },
        FindingKind.ARBITRATOR_ALONE: {
            "group": to_json(replace(HEALTHY_GROUP, members=HEALTHY_GROUP.members[:1]))
        },
        FindingKind.ETCD_GROWS: {"group": to_json(replace(HEALTHY_GROUP, etcd_grows=True))},
        FindingKind.LEDGER_FAILING: {
            "ledger": STATUS["ledger"]
            | {"state": "failing", "problem": "/d is damaged", "hint": "move it away: `mv /d /e`"}
            | {"command": "mv /d /e"}
        },
        FindingKind.DATA_IN_MEMORY: {
            "data_in_memory": {"storage": "tmpfs", "hint": "restart the arbitrator with a disk"}
        },
        FindingKind.DATA_INODES_UNSTABLE: {"unstable_inodes": "fuse.mergerfs"},
        FindingKind.FILES_EXPOSED: {
            "certificates": {
                "warnings": [
                    CertificateWarning(
                        "other users could read the keys", "replace them", key="files-were-open"
                    ).as_json()
                ]
            }
        },
        FindingKind.DASHBOARD_NOT_RUNNING: {"dashboard": {"pid": None}},
        FindingKind.ENROLMENT_NOT_RUNNING: {"enrolment": {"pid": None, "always": False}},
        FindingKind.SETTING_WRONG: {
            "wrong_settings": [
                {
                    "effect": "MQTT is off",
                    "text": "THIRDVOTE_MQTT is wrong",
                    "hint": "write mqtt://HOST",
                }
            ]
        },
        FindingKind.NOTIFICATIONS_DROPPED: {
            "wrong_settings": [
                {
                    "kind": "notifications-dropped",
                    "effect": "notifications were dropped",
                    "text": "1 message",
                    "hint": "send a test",
                }
            ]
        },
        FindingKind.HISTORY_FAILING: {
            "history": {"kept": True, "problem": "/h cannot be used: the disk is full"}
        },
        FindingKind.CERTIFICATES_UNUSABLE: {
            "certificates": {"warnings": [], "problem": "ca.crt is damaged"}
        },
        FindingKind.CONNECTIONS_NEARLY_USED: {"connections": 18_000},
        FindingKind.CERTIFICATE_ENDS: {
            "certificates": {
                "warnings": [EXPIRY_WARNING | {"cluster": "web", "until": "2026-12-24"}]
            }
        },
        FindingKind.CERTIFICATE_ENDED: {
            "certificates": {
                "warnings": [
                    EXPIRY_WARNING | {"cluster": None, "until": "2026-12-24", "critical": True}
                ]
            }
        },
        FindingKind.CERTIFICATES_DOUBTFUL: {
            "certificates": {"warnings": [EXPIRY_WARNING | {"cluster": "web"}]}
        },
    }.items()
}


def alerts_for_status(status, today):
    """Return the arbitrator's alerts for a `Status`, or for None if it does not respond."""
    problems = () if status is None else find_problems(to_json(status))
    return find_arbitrator_alerts(status, problems, today)
