"""Tests for closing the arbitrator's files to other users, and for the reports about them."""

import errno
import os
import socket
import stat
from unittest.mock import patch

import pytest

from thirdvote.common.storage.open_modes import ModeGuard
from thirdvote.common.storage.private_file import change_mode
from thirdvote.core.settings import Settings

SECRETS = (
    "pki/ca.key",
    "pki/server.key",
    "pki/earlier-1.pem",
    "enroll/ssh_host_ed25519_key",
    "group.key",
    "dashboard/notify",
    "before-restore-1/pki/ca.key",
    "before-group-1/pki/ca.key",
    "older-from-etcd-1/pki/ca.key",
)


@pytest.fixture
def data(tmp_path):
    data = tmp_path / "data"
    for name in (*SECRETS, "pki/ca.crt", "ledger.db"):
        (data / name).parent.mkdir(0o755, parents=True, exist_ok=True)
        (data / name).touch(0o600)
    data.chmod(0o755)
    return data


def check(data, **settings):
    return ModeGuard(Settings(data=str(data), **settings)).check()


def get_mode(path):
    return stat.S_IMODE(path.stat().st_mode)


def test_private_files_cause_no_report(data):
    assert check(data) == []
    assert not (data / "exposed").exists()


@pytest.mark.parametrize(
    ("name", "mode"),
    [*((name, 0o640) for name in SECRETS), ("pki", 0o777), ("pki/ca.crt", 0o664), ("", 0o775)],
)
def test_open_file_is_closed_and_reported_until_dismissed(data, name, mode):
    (data / name).chmod(mode)
    (report,) = check(data)

    assert get_mode(data / name) == mode & 0o700
    assert f"({name or data})" in report.hint
    assert len(report.text) < 60
    assert "ca renew --all" in report.hint
    assert check(data) == [report]
    (data / "exposed").unlink()
    assert check(data) == []


def test_password_marker_is_no_secret(data):
    marker = data / "dashboard/had-password"
    marker.touch()
    marker.chmod(0o644)
    assert check(data) == []
    marker.chmod(0o666)
    (report,) = check(data)
    assert report.text == "other users could change the arbitrator's files"


SECRET_SETTINGS = (
    "notify_file",
    "mqtt_password_file",
    "enroll_password_file",
    "dashboard_password_file",
    "dashboard_key",
)


def create_file(path, mode):
    path.parent.mkdir(0o755, exist_ok=True)
    path.touch()
    path.chmod(mode)
    return str(path)


def assert_is_closed_after_chmod(data, name, **settings):
    create_file(data / name, 0o777)
    paths = (data, (data / name).parent, data / name)
    for path in paths:
        path.chmod(0o777)
    (report,) = check(data, **settings)
    assert {get_mode(path) for path in paths} == {0o700}
    assert name in report.hint


@pytest.mark.parametrize("name", ["notify", "mqtt-password", "pki.expired/ca.key"])
def test_file_from_the_manual_is_closed(data, name):
    assert_is_closed_after_chmod(data, name)


@pytest.mark.parametrize("name", ["mine", "tls/mine"])
@pytest.mark.parametrize("setting", [*SECRET_SETTINGS, "dashboard_certificate", "mqtt_ca_file"])
def test_file_that_a_setting_names_is_closed(data, setting, name):
    assert_is_closed_after_chmod(data, name, **{setting: str(data / name)})


def test_password_file_of_etcd_is_closed(data):
    assert_is_closed_after_chmod(data, "mine", ledger=f"etcd://me@a?password-file={data}/mine")


def test_export_for_corosync_qnetd_keeps_its_modes(data):
    create_file(data / "nssdb/key4.db", 0o660)
    assert check(data) == []
    assert_is_closed_after_chmod(data, "notify")
    assert get_mode(data / "nssdb/key4.db") == 0o660


def test_settings_file_is_closed(data, monkeypatch):
    monkeypatch.setenv("THIRDVOTE_CONFIG", str(data / "mine"))
    assert_is_closed_after_chmod(data, "mine")


@pytest.mark.parametrize("setting", SECRET_SETTINGS)
def test_readable_secret_of_the_owner_needs_no_new_keys(data, setting):
    settings = {setting: create_file(data / "tls/my.key", 0o644)}
    data.chmod(0o700)
    assert check(data, **settings) == []
    data.chmod(0o755)
    (report,) = check(data, **settings)
    assert report.text == "other users could read secrets in the arbitrator's settings"
    assert "check tls/my.key, and replace any passwords" in report.hint
    assert "ca renew" not in report.hint
    assert get_mode(data / "tls/my.key") == 0o600


def test_readable_public_file_causes_no_report(data):
    create_file(data / "thirdvote.toml", 0o644)
    assert check(data, mqtt_ca_file=create_file(data / "broker.pem", 0o644)) == []


def test_shared_subdirectory_keeps_its_mode(data):
    create_file(data / "tls/other.key", 0o666)
    (data / "tls").chmod(0o777)
    check(data, dashboard_key=create_file(data / "tls/my.key", 0o600))
    assert (get_mode(data / "tls"), get_mode(data / "tls/other.key")) == (0o777, 0o666)


def test_unused_directory_is_closed_silently(tmp_path):
    tmp_path.chmod(0o777)
    assert check(tmp_path) == []
    assert get_mode(tmp_path) == 0o700


@pytest.mark.parametrize("name", ["data/control.sock", "data/other", "elsewhere"])
def test_control_socket_is_closed(data, name, monkeypatch):
    monkeypatch.chdir(data.parent)
    path = data.parent / name
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(name)
    path.chmod(0o666)
    (report,) = check(data, control=str(path))
    assert path.name in report.hint
    assert get_mode(path) == 0o600


@pytest.mark.parametrize("link", ["pki/other.key", "pki-1"])
def test_link_is_reported_but_not_followed(data, tmp_path, link):
    (tmp_path / "other").mkdir()
    key = tmp_path / "other/a.key"
    key.touch()
    key.chmod(0o644)
    (data / link).symlink_to(key if link.endswith(".key") else key.parent)
    (report,) = check(data)
    assert report.key == "files-open"
    assert get_mode(key) == 0o644


def test_mode_of_a_link_or_replaced_file_is_not_changed(data):
    (data / "link").symlink_to("ledger.db")
    with pytest.raises(OSError, match="is a link"):
        change_mode(data / "link", 0o400)
    with pytest.raises(OSError, match="replaced"):
        change_mode(data / "ledger.db", 0o400, identity=(0, 0))
    assert get_mode(data / "ledger.db") == 0o600


def test_record_is_not_written_through_a_link(data):
    (data / "exposed").symlink_to("ledger.db")
    (data / "pki/ca.key").chmod(0o644)
    (report,) = check(data)
    assert report.key == "files-open"
    assert (data / "ledger.db").read_bytes() == b""


def test_sticky_directory_and_foreign_files_are_left_alone(data):
    data.chmod(0o1777)
    for name in ("photo.jpg", "pki/.DS_Store"):
        (data / name).touch()
        (data / name).chmod(0o666)
    (report,) = check(data)
    assert "a directory of its own" in report.hint
    assert get_mode(data) == 0o1777
    assert get_mode(data / "photo.jpg") == get_mode(data / "pki/.DS_Store") == 0o666


def test_key_of_another_user_is_a_lasting_problem(data):
    (data / "pki/ca.key").chmod(0o666)
    with patch("os.geteuid", return_value=os.geteuid() + 1):
        (report,) = check(data)
    assert report.key == "files-open"
    assert "chown -R" in report.hint


def test_ignored_chmod_names_the_file_system(data):
    (data / "pki/ca.key").chmod(0o666)
    with patch("pathlib.Path.chmod"):
        (report,) = check(data)
    assert "file system" in report.hint


def test_fs_group_of_a_pod_is_removed_silently(data, monkeypatch):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
    for path in (data, *data.rglob("*")):
        path.chmod(0o2775 if path.is_dir() else 0o660)
    assert check(data) == []
    assert get_mode(data / "pki/ca.key") == 0o600


def test_group_of_corosync_qnetd_keeps_its_directory(data):
    data.chmod(0o770)
    assert check(data, certificates="/etc/corosync/qnetd/nssdb") == []
    assert get_mode(data) == 0o770


@pytest.mark.parametrize(
    "name", ["names.txt", "group-photo.jpg", "history.odt", "ledger.xlsx", "pki-notes/a.key"]
)
def test_foreign_file_with_a_similar_name_is_left_alone(data, name):
    (data / name).parent.mkdir(exist_ok=True)
    (data / name).touch()
    (data / name).chmod(0o666)
    assert check(data) == []
    assert get_mode(data / name) == 0o666


def test_readable_certificate_of_etcd_causes_no_report(data):
    (data / "etcd").mkdir(0o700)
    (data / "etcd/ca.crt").touch()
    (data / "etcd/ca.crt").chmod(0o644)
    assert check(data) == []


def test_folder_with_foreign_files_keeps_its_mode(data):
    (data / "photo.jpg").touch()
    data.chmod(0o2775)
    (report,) = check(data)
    assert report.key == "files-open"
    assert "a directory of its own" in report.hint
    assert get_mode(data) == 0o2775


def test_group_of_corosync_qnetd_survives_a_repair(data):
    data.chmod(0o2777)
    (report,) = check(data, certificates="/etc/corosync/qnetd/nssdb")
    assert report.key == "files-were-open"
    assert get_mode(data) == 0o2770


def test_fs_group_of_a_control_socket_causes_no_report(data, monkeypatch):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
    monkeypatch.chdir(data.parent)
    data.parent.chmod(0o2770)
    path = data.parent / "elsewhere"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path.name)
    path.chmod(0o660)
    assert check(data, control=str(path)) == []
    assert get_mode(path) == 0o600


def test_file_stays_reported_while_the_disk_is_full(data):
    (data / "pki").chmod(0o777)
    with patch(
        "thirdvote.common.storage.open_modes.open_private",
        side_effect=OSError(errno.ENOSPC, "full"),
    ):
        (report,) = check(data)
    assert "free space" in report.hint
    (report,) = check(data)
    assert report.key == "files-were-open"
    assert get_mode(data / "pki") == 0o700


def test_lasting_problem_is_recorded_only_once(data, monkeypatch):
    monkeypatch.setattr("thirdvote.common.storage.open_modes.MAX_RECORD_BYTES", 1)
    data.chmod(0o1777)
    guard = ModeGuard(Settings(data=str(data)))
    guard.check()
    record = (data / "exposed").read_bytes()
    guard.check()
    assert (data / "exposed").read_bytes() == record


def test_check_leaves_access_times_unchanged(data):
    (data / "exposed").write_text("pki/ca.key\n")
    paths = (data, data / "pki", data / "exposed")
    for path in paths:
        os.utime(path, (0, 0))
    check(data)
    assert {path.stat().st_atime for path in paths} == {0}
