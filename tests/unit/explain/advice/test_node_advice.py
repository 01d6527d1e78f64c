"""Tests for the advice about a node that is not connected."""

from thirdvote.explain.advice.node_advice import advise_on_running_node
from thirdvote.explain.advice.steps import format_paragraph
from thirdvote.explain.rules.cluster_state import OutageCause


def test_network_advice_assumes_no_port_number():
    advice = format_paragraph(advise_on_running_node(OutageCause.CUT_OFF, "pve2"))

    assert "port" in advice
    assert "5403" not in advice
