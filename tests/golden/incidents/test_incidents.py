"""Tests that each incident story produces the output recorded in its file.

After an intended change, run `python -m tests.golden.incidents --rewrite` and review the diff.
"""

import re

import pytest

from tests.golden.incidents.player import StoryError, find_stories, play_story
from tests.support.message_form import MAX_WORDS


@pytest.mark.slow
@pytest.mark.parametrize("path", find_stories(), ids=lambda path: path.stem)
def test_output_matches_golden_file(path, tmp_path):
    expected = path.read_text(encoding="utf-8")
    assert play_story(expected, tmp_path.resolve()) == expected


def test_no_message_has_more_than_70_words():
    stories = "".join(path.read_text(encoding="utf-8") for path in find_stories())
    messages = re.findall(r" message: (.*\n(?: {14}.*\n)*)", stories)
    assert messages
    assert [text for text in messages if len(text.split()) > MAX_WORDS] == []


def test_unknown_line_raises(tmp_path):
    with pytest.raises(StoryError, match="pve1 sings"):
        play_story("office: pve1 pve2\n03:00 pve1 sings\n", tmp_path)
