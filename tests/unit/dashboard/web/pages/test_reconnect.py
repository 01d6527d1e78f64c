"""Tests that the pages replace the command that reconnects a cluster with a button."""

import pytest

from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.dashboard.web.pages.reconnect import offer_reconnect
from thirdvote.explain.causes import advise_reenrolment
from thirdvote.explain.reasons import find_remedy

HINTS = {code: find_remedy(Reason(code)) for code in ReasonCode}


@pytest.mark.parametrize("code", [code for code, hint in HINTS.items() if "--replace" in hint])
def test_every_rejection_gets_the_button(code):
    offer = offer_reconnect(HINTS[code], "office")

    assert (offer.has_button, offer.cluster) == (True, "office")
    assert "enroll open" not in offer.text


@pytest.mark.parametrize("name", ["office", "my office", "Ann's", "a`b"])
def test_button_is_for_the_cluster_in_the_command(name):
    assert offer_reconnect(advise_reenrolment(name)) == ("choose Reconnect", True, name)


def test_command_for_a_container_is_replaced():
    command = "docker exec -it thirdvote thirdvote enroll open --cluster office --replace"
    offer = offer_reconnect(f"if it is the same, run on the arbitrator: {command}. If not, rename")

    assert offer == ("if it is the same, choose Reconnect. If not, rename", True, "office")


def test_other_commands_stay():
    hint = "run `thirdvote enroll open` on the arbitrator"
    assert offer_reconnect(hint, "office") == (hint, False, "")
