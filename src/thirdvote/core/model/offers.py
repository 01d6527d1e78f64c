"""The part of a hint that the dashboard can carry out itself, with a button."""

from __future__ import annotations

from dataclasses import dataclass

from thirdvote.errors import UserError

# The values of `Offer.action`.
RECONNECT = "reconnect"
OPEN_ENROLMENT = "open-enrolment"

_BUTTON_TEXTS = {RECONNECT: "choose Reconnect", OPEN_ENROLMENT: "choose Show a new command"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Offer:
    """An action that a button can perform instead of the shell command in a hint.

    `action` is `open-enrolment`, or `reconnect` if the enrolment also replaces the cluster's
    certificates. Later versions may add values. `instruction` is the part of the hint that has the
    command, and says where to run it. `cluster` is null if the command names no cluster.
    `button_hint` is the whole hint, with the dashboard's button in place of `instruction`.
    """

    action: str
    instruction: str
    cluster: str | None = None
    button_hint: str = ""


def hint_with_offer(
    action: str, instruction: str, cluster: str | None = None, *, before: str = "", after: str = ""
) -> tuple[str, Offer]:
    """Return the hint that has `instruction` between `before` and `after`, and its offer."""
    button_hint = before + _BUTTON_TEXTS[action] + after
    offer = Offer(action=action, instruction=instruction, cluster=cluster, button_hint=button_hint)
    return before + instruction + after, offer


class OfferError(UserError):
    """An error whose hint may have an offer."""

    def __init__(self, message: str, hint: str | None = None, offer: Offer | None = None) -> None:
        super().__init__(message, hint)
        self.offer = offer


def get_offer(error: UserError) -> Offer | None:
    return error.offer if isinstance(error, OfferError) else None
