"""Tests for the advice about a node that is not connected."""

from thirdvote.common.explain.causes import advise_on_causes
from thirdvote.common.explain.cluster_state import OutageCause


def test_network_advice_assumes_no_port_number():
    advice = advise_on_causes([OutageCause.CUT_OFF], "pve2")

    assert "port" in advice
    assert "5403" not in advice
