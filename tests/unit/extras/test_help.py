"""Tests for the help text of the commands in `thirdvote.extras`."""

import pytest

from tests.support.cli_checks import assert_has_help, commands_in


@pytest.mark.parametrize("name", commands_in("extras"))
def test_every_command_has_help(name, capsys):
    assert_has_help(name, capsys)
