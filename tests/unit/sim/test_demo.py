"""Tests for `thirdvote demo`."""

from tests.support.command_line import run_thirdvote


def summarize_node_line(line):
    """Collapse the padding of a node's line, and drop any text after the word "quorum"."""
    before, word, _ = " ".join(line.split()).partition("quorum")
    return before + word


def test_demo_prints_steps_and_node_states(capsys):
    exit_code = run_thirdvote("demo", "--fast")

    lines = capsys.readouterr().out.splitlines()
    steps = [line for line in lines if line[:1].isdigit()]
    node_states = [summarize_node_line(line) for line in lines if line.startswith("   pve")]
    assert exit_code == 0
    assert steps == [
        "1. the two nodes join",
        "2. pve1 loses power",
        "3. pve1 is back",
        "4. the nodes lose contact",
    ]
    assert node_states == [
        # The two nodes join.
        "pve1 vote 3 of 3 votes: quorum",
        "pve2 vote 3 of 3 votes: quorum",
        # pve1 loses power.
        "pve1 off",
        "pve2 vote 2 of 3 votes: quorum",
        # pve1 is back.
        "pve1 vote 3 of 3 votes: quorum",
        "pve2 vote 3 of 3 votes: quorum",
        # The nodes lose contact.
        "pve1 vote 2 of 3 votes: quorum",
        "pve2 no vote 1 of 3 votes: no quorum",
    ]
