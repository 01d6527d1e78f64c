"""Tests for invoking thirdvote under the names of Corosync's programs."""

import pytest

from tests.support.cli_checks import assert_program_prints, assert_start_loads_little


@pytest.mark.parametrize(
    ("name", "arguments", "status", "expected_prefix"),
    [
        (
            "/some/bin/corosync-qnetd",
            ["-v"],
            1,
            "Corosync Qdevice Network Daemon, version '3.0.3'\n\nSupported algorithms",
        ),
        ("corosync-qnetd-tool", ["-h"], 1, "usage: corosync-qnetd-tool ["),
        ("./corosync-qnetd-certutil", ["-h"], 0, "./corosync-qnetd-certutil: [-i|-s]"),
    ],
)
def test_name_decides_which_program_runs(name, arguments, status, expected_prefix):
    assert_program_prints(name, arguments, status, expected_prefix)


def test_qnetd_starts_without_unneeded_modules(tmp_path):
    assert_start_loads_little("corosync-qnetd", "-f", "-S", f"lock_file={tmp_path / 'lock'}")
