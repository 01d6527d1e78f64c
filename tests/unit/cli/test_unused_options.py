"""Tests that commands do not silently ignore an option."""

from contextlib import suppress

import pytest

from tests.support.command_line import run_thirdvote
from thirdvote.errors import UsageError, UserError


def test_node_status_rejects_an_arbitrators_options(tmp_path):
    with pytest.raises(UsageError, match="--node"):
        run_thirdvote("status", "--node", "--data", str(tmp_path))


@pytest.mark.parametrize("arguments", ["--fix", "pve1", "--as node"])
def test_quick_check_warns_of_options_that_it_ignores(arguments, tmp_path, capsys):
    with suppress(UserError):  # No arbitrator is running.
        run_thirdvote("doctor", "--quick", *arguments.split(), "--data", str(tmp_path))

    assert "warning: --quick" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "word"),
    [("--json token", "--json"), ("--wait token", "--wait"), ("token --act --new", "reading")],
)
def test_dashboard_says_what_an_option_did_not_do(arguments, word, tmp_path, capsys):
    run_thirdvote("dashboard", *arguments.split(), "--data", str(tmp_path))

    assert word in capsys.readouterr().err
