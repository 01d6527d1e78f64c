"""Word a hint for a page that shows a button instead of the hint's shell command."""

from __future__ import annotations

from thirdvote.core.model.offers import OPEN_ENROLMENT, RECONNECT, Offer

_BUTTON_TEXTS = {RECONNECT: "choose Reconnect", OPEN_ENROLMENT: "choose Show a new command"}


def refer_to_button(hint: str, offer: Offer | None) -> str:
    """Return the hint with the name of the offer's button in place of its instruction."""
    if offer is None:
        return hint
    return hint.replace(offer.instruction, _BUTTON_TEXTS.get(offer.action, offer.instruction))
