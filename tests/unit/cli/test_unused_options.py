"""Tests that commands do not silently ignore an option."""

import pytest

from tests.unit.cli.helpers import run_thirdvote
from thirdvote.errors import UsageError


@pytest.mark.parametrize(
    "arguments",
    ["doctor --quick --fix", "doctor --quick pve1", "doctor --quick --as node", "status --node"],
)
def test_conflicting_options_are_rejected(arguments, tmp_path):
    with pytest.raises(UsageError, match=arguments.split()[1]):
        run_thirdvote(*arguments.split(), "--data", str(tmp_path))


@pytest.mark.parametrize(
    ("arguments", "word"),
    [("--json token", "--json"), ("--wait token", "--wait"), ("token --act --new", "reading")],
)
def test_dashboard_says_what_an_option_did_not_do(arguments, word, tmp_path, capsys):
    run_thirdvote("dashboard", *arguments.split(), "--data", str(tmp_path))

    assert word in capsys.readouterr().err
