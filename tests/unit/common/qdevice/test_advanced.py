"""Tests for parsing the advanced settings of corosync-qdevice."""

from dataclasses import fields

import pytest

from thirdvote.common.qdevice.advanced import INTEGER_RANGES, AdvancedSettings, with_setting
from thirdvote.errors import UserError


def test_every_integer_setting_has_a_range():
    assert INTEGER_RANGES.keys() >= {
        field.name for field in fields(AdvancedSettings) if type(field.default) is int
    }


@pytest.mark.parametrize("name", INTEGER_RANGES)
def test_integer_ranges_are_enforced(name):
    low, high = INTEGER_RANGES[name]
    for number in (low, high):
        settings = with_setting(AdvancedSettings(), name.upper(), str(number))
        # Some settings are only validated, and have no attribute.
        assert getattr(settings, name, number) == number

    for text in (str(low - 1), str(high + 1), "", "1x", "٣"):
        with pytest.raises(UserError, match=f"^Invalid value '{text}' for option '{name}'$"):
            with_setting(AdvancedSettings(), name, text)


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("lock_file", "/tmp/lock", "/tmp/lock"),
        ("net_nss_qnetd_cn", "Vote", "Vote"),
        ("heuristics_use_execvp", "YES", True),
        ("net_test_algorithm_enabled", "off", False),
        ("master_wins", "On", "on"),
        ("local_socket_umask", "0077", 0o077),
        ("local_socket_umask", "", None),
        ("local_socket_gid", "haclient", "haclient"),
        ("local_socket_gid", "", "-1"),
        ("master_wins", "no", "off"),
        ("ipc_max_clients", "+07", 7),
    ],
)
def test_other_settings_are_read(name, text, value):
    assert getattr(with_setting(AdvancedSettings(), name, text), name) == value


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("heuristics_use_execvp", "perhaps"),
        ("master_wins", "never"),
        ("local_socket_umask", "8"),
        ("local_socket_umask", "1000"),
    ],
)
def test_invalid_values_are_refused(name, text):
    with pytest.raises(UserError, match="Invalid value"):
        with_setting(AdvancedSettings(), name, text)


def test_an_unknown_name_is_refused():
    with pytest.raises(UserError, match="Unknown option"):
        with_setting(AdvancedSettings(), "foo", "1")
