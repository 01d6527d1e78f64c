"""Tests for wrapping prose to the width of a terminal."""

import pytest

from thirdvote.core.portable.wrapping import wrap


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("", [""]),
        ("exactly 10", ["exactly 10"]),
        ("exactly one", ["exactly", "> one"]),
        ("  ! a  b cccc ", ["  ! a  b", "> cccc"]),
        ("aaaaaaaaa bbbb cccc", ["aaaaaaaaa", "> bbbb", "> cccc"]),
        ("https://a-long/url b", ["https://a-long/url", "> b"]),
        ("run `ls -l /etc`. Go", ["run", "> `ls -l /etc`.", "> Go"]),
        ("a `lone backquote", ["a `lone", "> backquote"]),
    ],
)
def test_lines_break_only_between_words_and_commands(text, lines):
    assert wrap(text, 10, indent="> ") == lines
