"""Tests for `thirdvote group`.

In the sample `with_third_arbitrator()`, the member `FAILED_ARBITRATOR` is named "arbiter-c", and
has the ID "c3" and the address 192.0.2.3:5403.
"""

import os
import re
import subprocess
from dataclasses import replace
from unittest.mock import Mock

import pytest

from tests.support.fakes.control_socket import fake_control_socket
from tests.support.rights import needs_other_users
from tests.support.samples.groups import FAILED_ARBITRATOR, with_third_arbitrator
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.unit.extras.group.fake_etcd import URL
from thirdvote.cli.main import main
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.errors import UsageError, UserError
from thirdvote.extras.group import etcd_check, membership
from thirdvote.extras.group.etcd import EtcdClient, EtcdError, MemberState, UnansweredError
from thirdvote.extras.group.etcd_operations import EtcdLease, Group
from thirdvote.extras.group.membership import GroupMembership

NOBODY = 65_534  # an unprivileged user and group ID


def run_group(*args):
    return main(["group", *args], lambda settings, reload: None)


def fake_arbitrator(control, group):
    """Serve a fake control socket that reports this group, and yield the requests it gets."""
    return fake_control_socket(control, status={"group": to_json(group)})


@pytest.mark.parametrize("name", ["arbiter-c", "192.0.2.3", "192.0.2.3:5403", "c3"])
def test_remove_accepts_name_address_or_id(tmp_path, capsys, name):
    control = tmp_path / "control.sock"
    with fake_arbitrator(control, with_third_arbitrator()) as requests:
        assert run_group("remove", name, "--control", str(control)) == 0

    assert requests[-1] == {"command": "forget-arbitrator", "id": "c3"}
    output = capsys.readouterr().out
    assert "arbiter-c is no longer listed" in output
    assert f"\n  thirdvote ca renew --control {control} --all\n" in output


def test_remove_rejects_ambiguous_or_unknown_name(tmp_path):
    control = tmp_path / "control.sock"
    namesake = replace(FAILED_ARBITRATOR, id="d4", address="192.0.2.4:5403")
    group = with_third_arbitrator()
    group = replace(group, members=(*group.members, namesake))

    with fake_arbitrator(control, group) as requests:
        with pytest.raises(UserError, match="2 arbitrators are called 'arbiter-c'") as caught:
            run_group("remove", "arbiter-c", "--control", str(control))
        with pytest.raises(UserError, match="no arbitrator 'other'"):
            run_group("remove", "other", "--control", str(control))

    assert re.search(
        r"c3 \(192.0.2.3:5403, since .*\) and d4 \(192.0.2.4:5403, since", caught.value.hint
    )
    assert {request["command"] for request in requests} == {"status"}


def test_remove_prefers_lost_member_over_running_twin(tmp_path):
    """This happens with several hosts named raspberrypi behind one address."""
    control = tmp_path / "control.sock"
    running = replace(FAILED_ARBITRATOR, id="d4", state="stands_by")
    group = replace(with_third_arbitrator(), members=(FAILED_ARBITRATOR, running))

    with fake_arbitrator(control, group) as requests:
        assert run_group("remove", "arbiter-c", "--control", str(control)) == 0

    assert requests[-1] == {"command": "forget-arbitrator", "id": "c3"}


def test_remove_fails_on_standalone_arbitrator(tmp_path):
    control = tmp_path / "control.sock"
    with fake_control_socket(control), pytest.raises(UserError, match="this arbitrator is alone"):
        run_group("remove", "arbiter-c", "--control", str(control))


@needs_other_users
def test_check_of_joined_group_runs_as_service_user(tmp_path, monkeypatch):
    """That user cannot find root's settings or the data directory without arguments."""
    os.chown(tmp_path, NOBODY, NOBODY)
    membership.write(tmp_path, GroupMembership("etcd://192.0.2.1/main", token_hash="by a token"))
    monkeypatch.setenv("THIRDVOTE_DATA", str(tmp_path))
    started = []

    def fake_run(args, **options):
        started.append((args, options))
        return subprocess.CompletedProcess(args, returncode=0)

    monkeypatch.setattr(subprocess, "run", fake_run)

    assert run_group("check") == 0

    ((args, options),) = started
    assert args[-5:] == ("group", "check", "etcd://192.0.2.1/main", "--data", str(tmp_path))
    assert options["user"] == NOBODY
    assert "THIRDVOTE_DATA" not in options["env"]


@pytest.mark.slow
@needs_etcd
def test_check_accepts_empty_etcd_rejects_foreign_group(tmp_path, capsys):
    data = ("--data", str(tmp_path / "data"))
    with run_etcd(tmp_path) as etcd:
        assert run_group("check", etcd.url("main"), *data) == 0
        assert "etcd can be used: 1 member, version" in capsys.readouterr().out
        assert etcd.ctl("get", "--prefix", "/") == ""

        etcd.ctl("put", "/thirdvote/main/files", "of others")
        assert run_group("check", etcd.url("main"), *data) == 1
        stderr = capsys.readouterr().err
        assert "the group 'main' in this etcd belongs to other arbitrators" in stderr


@pytest.mark.slow
@needs_etcd
def test_check_fails_on_down_member_only_without_majority(tmp_path, capsys):
    args = ("--data", str(tmp_path / "data"))
    refused_pattern = re.compile(
        r"(warning|error): etcd at \S+ cannot be reached: connection refused"
    )
    with run_etcd(tmp_path, members=3) as etcd:
        etcd.kill(0)
        etcd.wait()  # the others may have to elect a leader
        assert run_group("check", etcd.url("main"), *args) == 0
        output = capsys.readouterr()
        assert refused_pattern.findall(output.err) == ["warning"]
        assert "etcd can be used: 2 members" in output.out

        etcd.kill(1)
        etcd.kill(2)
        assert run_group("check", etcd.url("main"), *args) == 1
        assert refused_pattern.findall(capsys.readouterr().err) == ["error"] * 3


@pytest.mark.slow
@needs_etcd
@needs_other_users
def test_check_reports_unreadable_key_not_foreign_group(tmp_path):
    (tmp_path / "data").mkdir(mode=0o700)
    with run_etcd(tmp_path) as etcd:
        etcd.ctl("put", "/thirdvote/main/files", "of this arbitrator")
        os.seteuid(NOBODY)
        try:
            with pytest.raises(UserError, match=r"group\.key, cannot be used: permission denied"):
                run_group("check", etcd.url("main"), "--data", str(tmp_path / "data"))
        finally:
            os.seteuid(0)


def test_trial_key_has_lease():
    """The lease removes the key even if the connection to etcd fails."""
    steps = etcd_check._try_large_write(Group("main"))
    granted = next(steps)
    (trial,) = steps.send(EtcdLease(granted.seconds)).then
    assert trial.lease == granted.lease != 0


@pytest.mark.slow
@needs_etcd
def test_check_detects_small_request_limit(tmp_path, capsys):
    with run_etcd(tmp_path, options=("--max-request-bytes", "65536")) as etcd:
        assert run_group("check", etcd.url("main"), "--data", str(tmp_path / "data")) == 1
    assert "start each etcd member with a larger --max-request-bytes" in capsys.readouterr().err


def test_check_rejects_invalid_or_missing_url(tmp_path):
    with pytest.raises(UsageError, match="the URL of etcd is wrong"):
        run_group("check", "etcd://user:secret@host")
    with pytest.raises(UsageError, match="no etcd is named"):
        run_group("check", "--data", str(tmp_path))


def test_check_warns_about_loopback_and_compaction(memory_etcd, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(EtcdClient, "compact", lambda client, revision, timeout_s: False)

    assert run_group("check", URL, "--data", str(tmp_path)) == 0

    output = capsys.readouterr()
    assert "etcd can be used: 1 member, version 3.5.0" in output.out
    assert "etcd does not let this arbitrator remove old revisions" in output.err
    assert "another host cannot reach etcd at 127.0.0.1" in output.err
    assert not memory_etcd.store.keys


def test_check_fails_if_etcd_rejects_writes(memory_etcd, tmp_path, capsys):
    memory_etcd.error = EtcdError("etcd has no space left")

    assert run_group("check", URL, "--data", str(tmp_path)) == 1
    assert "etcd has no space left" in capsys.readouterr().err


def test_check_reports_missing_majority(memory_etcd, tmp_path, capsys, monkeypatch):
    states = [
        MemberState("3.5.0", has_leader=False),
        UnansweredError("the second member is down"),
        EtcdError("the third member has no TLS", "check the port"),
    ]
    monkeypatch.setattr(EtcdClient, "read_member_state", Mock(side_effect=states))
    url = "etcd://127.0.0.1:2379,127.0.0.1:2380,127.0.0.1:2381/main"

    assert run_group("check", url, "--data", str(tmp_path)) == 1

    stderr = capsys.readouterr().err
    assert "error: the second member is down" in stderr
    assert "error: the third member has no TLS" in stderr
    assert "etcd has no majority: 1 of 3 members answer" in stderr


def test_remove_reopens_group_closed_by_lost_member(tmp_path, capsys):
    control = tmp_path / "control.sock"
    group = replace(with_third_arbitrator(), closed_by="arbiter-c")

    with fake_arbitrator(control, group) as requests:
        assert run_group("remove", "arbiter-c", "--yes", "--control", str(control)) == 0

    assert requests[-2:] == [
        {"command": "open-group", "closed_by": "arbiter-c"},
        {"command": "forget-arbitrator", "id": "c3"},
    ]
    assert "if arbiter-c still votes alone" in capsys.readouterr().out
