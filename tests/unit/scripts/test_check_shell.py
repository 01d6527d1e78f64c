"""Tests for how `scripts.check_shell` finds shell code."""

from scripts import check_shell


def test_unit_comments_are_dropped_before_lines_are_joined():
    unit = (
        "[Service]\n"
        "# it's a comment\n"
        "ExecStartPre=-:/bin/sh -c ' \\\n"
        "# so is this\n"
        "echo $a; \\\n"
        "echo b'\n"
    )
    assert check_shell.extract_shell_code(unit).split() == ["echo", "$a;", "echo", "b"]


def test_every_unit_with_shell_code_is_checked():
    units = set(check_shell.NODE_FILES.iterdir()) - set(check_shell.find_scripts())
    names = {path.name for path in units if check_shell.extract_shell_code(path.read_text())}
    assert names == check_shell.OPTIONS_BY_UNIT.keys()


def test_scripts_without_a_suffix_are_found():
    names = {path.name for path in check_shell.find_scripts()}
    assert {"thirdvote-take-over", "setup", "thirdvote.postinst", "run.sh"} <= names
    assert "release.py" not in names
