"""Tests that the commands in each transcript print the output recorded in its file.

After an intended change, run `python -m tests.golden.transcripts --rewrite` and review the diff.
"""

import pytest

from tests.golden.transcripts.transcript import find_transcripts, play_transcript


@pytest.mark.parametrize("path", find_transcripts(), ids=lambda path: path.stem)
def test_output_matches_golden_file(path, tmp_path):
    expected = path.read_text(encoding="utf-8")
    assert play_transcript(expected, tmp_path) == expected


def test_transcripts_are_found():
    assert len(find_transcripts()) > 4


def test_wrong_expected_output_is_replaced(tmp_path):
    outdated = "# a version\n$ thirdvote --version\nthirdvote 99\n\n$ thirdvote dance\n"
    corrected = "# a version\n$ thirdvote --version\nthirdvote VERSION\n\n$ thirdvote dance\n"
    errors = (
        "! thirdvote: error: there is no command 'dance'\n"
        "! hint: `thirdvote --help` lists the commands\n"
        "exit 2\n"
    )
    assert play_transcript(outdated, tmp_path) == corrected + errors
