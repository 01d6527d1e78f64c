"""Tests the manual's claim that replacing a lost arbitrator needs no backup."""

import shutil

import pytest

from tests.e2e.lab.joining import joining_lab

pytestmark = pytest.mark.slow


def test_empty_arbitrator_at_same_address_needs_no_option(real_nodes, tmp_path):
    with joining_lab(tmp_path) as lab:
        status, output = lab.join(lab.token())
        assert status == 0, output

        lab.arbitrator.stop_server()
        shutil.rmtree(lab.arbitrator.folder / "lib" / "thirdvote")
        lab.arbitrator.start_server()

        status, output = lab.join(lab.token())
        assert status == 0, f"{output}\n{lab.evidence()}"
        assert [node.quorum.total_votes for node in lab.nodes] == [3, 3]
