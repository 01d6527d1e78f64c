"""Tests that each voting story produces the votes recorded in its file.

After an intended change, run `python -m tests.golden.scenarios --rewrite` and review the diff.
"""

import pytest

from tests.golden.scenarios.story import STORY_DIR, StoryError, find_stories, play_story


@pytest.mark.parametrize("path", find_stories(), ids=lambda path: str(path.relative_to(STORY_DIR)))
def test_votes_match_golden_file(path):
    text = path.read_text(encoding="utf-8")
    assert play_story(text) == text


def test_stories_cover_each_algorithm_and_safe_handover():
    directories = {path.parent.name for path in find_stories()}
    assert directories == {"ffsplit", "lms", "two_node_lms", "safe"}


def test_unknown_line_raises():
    with pytest.raises(StoryError, match="node 1 sings"):
        play_story("cluster ffsplit of nodes 1 2\nnode 1 sings\n")


def test_wrong_expected_output_is_replaced():
    story = "cluster ffsplit of nodes 1 2\nnode 1 joins\n    node 1: vote: because I say so\n"
    assert "because I say so" not in play_story(story)
