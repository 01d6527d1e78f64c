"""`thirdvote status` on a member of a group."""

from dataclasses import replace

from tests.support import cli_fixtures
from tests.support.fakes.control_socket import CONNECTED_STORY, fake_control_socket
from tests.support.samples.groups import as_standby, make_isolated_standby, with_third_arbitrator
from thirdvote.cli.main import main
from thirdvote.core.portable.json_encoding import to_json

# `arbitrator` is the control socket of a fake standby. `status` returns the command's output for
# a fake arbitrator with the given status fields.
arbitrator = cli_fixtures.fake_standby
show = cli_fixtures.status_on_terminal
status = cli_fixtures.status


def run_status(control, *options):
    return main(["status", "--control", str(control), *options], lambda settings, reload: None)


def test_group_is_listed_by_the_leader(status):
    group = to_json(with_third_arbitrator())
    lines = status(story=CONNECTED_STORY, group=group).splitlines()
    verbose_lines = status("--verbose", story=CONNECTED_STORY, group=group).splitlines()

    assert lines[0] == "1 problem:"
    assert "etcd       3 members, all answer, version 3.4.23" in verbose_lines
    member_lines = lines[-3:]
    names_and_roles = [line.split()[:2] for line in member_lines]
    assert names_and_roles == [
        ["arbiter-a", "leader"],
        ["arbiter-b", "standby"],
        ["arbiter-c", "down"],
    ]
    assert member_lines[0].endswith("192.0.2.1:5403, this one")


def test_group_is_listed_by_a_standby(arbitrator, capsys):
    text_status = run_status(arbitrator)
    json_status = run_status(arbitrator, "--json")

    assert text_status == 1
    assert json_status == 0, "with --json, problems are reported only in the output"
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].startswith("this arbitrator is a standby: arbiter-a has led since ")
    assert "192.0.2.2:5403, this one" in "\n".join(lines)


def test_standby_without_etcd_names_no_leader(tmp_path, capsys):
    """The last leader has stopped by now."""
    with fake_control_socket(tmp_path / "c", status={"group": to_json(make_isolated_standby())}):
        exit_status = run_status(tmp_path / "c")

    assert exit_status == 1
    assert capsys.readouterr().out.startswith(
        "this arbitrator is a standby: the current leader is not known. "
        "The last known leader was arbiter-a\n"
    )


def test_standby_rates_its_problems(show):
    screen = show([], group=to_json(replace(as_standby(), etcd_grows=True)))
    assert "full in a few months [warning] " in " ".join(screen.split())


def test_standby_lists_its_group_without_details(show):
    screen = show([], group=to_json(as_standby()))

    assert screen.startswith("this arbitrator is a standby: ")
    assert "this one" in screen
    assert "\nprocess " not in screen
