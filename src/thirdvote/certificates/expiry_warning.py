"""The type of a certificate warning.

This is separate from `expiry` so that the arbitrator can use it without loading the cryptography
library.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, dataclass
from typing import Any

from thirdvote.core.model.offers import Offer

# How many clusters get a warning of their own. The rest are only counted.
MAX_CLUSTER_WARNINGS = 20


@dataclass(frozen=True, slots=True)
class CertificateWarning:
    """A problem with a certificate, and how to fix it. The field names are also JSON keys."""

    # The description of the problem.
    what: str
    advice: str = ""
    # None unless the warning is about one cluster's certificate.
    cluster: str | None = None
    # The expiry date in ISO 8601, if the warning is about expiry.
    until: str | None = None
    # Identifies a warning that has no cluster. Alerts are stored under it, and it has no spaces.
    key: str = ""
    # Whether a certificate of the arbitrator has expired, or will before the next daily check.
    critical: bool = False
    command: str = ""
    offer: Offer | None = None

    @property
    def text(self) -> str:
        return f"{self.what}: {self.advice}" if self.advice else self.what

    def as_json(self) -> dict[str, Any]:
        return {"text": self.text, **asdict(self)}


def summarize_cluster_warnings(warnings: Iterable[CertificateWarning]) -> list[CertificateWarning]:
    """Sort expiry warnings by date, and summarize those beyond `MAX_CLUSTER_WARNINGS` in one."""
    by_date = sorted(warnings, key=lambda warning: (warning.until or "", warning.cluster or ""))
    listed = by_date[:MAX_CLUSTER_WARNINGS]
    omitted = by_date[MAX_CLUSTER_WARNINGS:]
    if omitted:
        text = f"the certificates of {len(omitted)} more clusters expire soon"
        hint = "see `thirdvote ca list`"
        listed.append(CertificateWarning(text, hint, until=omitted[0].until, key="more-clusters"))
    return listed
