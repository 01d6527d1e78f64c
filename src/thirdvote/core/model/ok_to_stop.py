"""The answer to "may this machine be shut down now?", which `explain/rules` finds."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

# Stands for the arbitrator where a node ID is expected, as it does in Corosync.
ARBITRATOR = 0


class Verdict(StrEnum):
    """From the best to the worst. `not-yet` ends by itself, and `no` does not."""

    YES = "yes"
    NOT_YET = "not-yet"
    NO = "no"


@dataclass(frozen=True, slots=True)
class OkToStop:
    """Whether the other machines keep quorum if this one is shut down now. Guests do not count.

    Unless the `verdict` is `yes`, `because` gives the reason, and `why` is its stable code.
    `not_before` is the earliest time of a yes, and `wait_s` is the number of seconds until then.
    Both are null if no such time is known.
    """

    verdict: Verdict
    why: str = ""
    because: str = ""
    # This differs in every snapshot, and the dashboard detects changes by their hash.
    wait_s: float | None = field(default=None, hash=False)
    not_before: str | None = None


# Missing information is never a yes.
NOT_ASSESSED = OkToStop(Verdict.NO, "no-answer", "the arbitrator has not answered")
