from datetime import datetime, timedelta
from unittest.mock import Mock

import pytest

from thirdvote.common.system import formatting
from thirdvote.common.system.formatting import (
    display_width,
    format_iso_as_time,
    format_time_or_date,
    truncate_middle,
)


@pytest.mark.parametrize(
    ("text", "columns"),
    [
        ("pve1", 4),
        ("", 0),
        ("サーバー1", 9),
        ("🖥", 1),
        ("🚀", 2),
        ("gru\u0308n", 4),
        ("grün", 4),
        ("שרת", 3),
    ],
)
def test_display_width_counts_terminal_columns(text, columns):
    assert display_width(text) == columns


@pytest.mark.parametrize(
    ("text", "max_width", "expected"),
    [
        ("pve1", 4, "pve1"),
        ("pve-berlin-rack12-01", 12, "pve-berli…01"),
        ("サーバー東京1", 9, "サーバ…1"),
        ("u\u0308u\u0308u\u0308u\u0308u\u0308u\u0308", 5, "u\u0308u\u0308u\u0308…u\u0308"),
        ("pve1", 1, "…"),
    ],
)
def test_long_name_keeps_its_beginning_and_its_end(text, max_width, expected):
    assert truncate_middle(text, max_width) == expected
    assert display_width(expected) <= max_width


def test_time_on_another_day_has_its_date(monkeypatch):
    now = datetime(2026, 3, 10, 12, 0).astimezone()
    monkeypatch.setattr(formatting, "datetime", Mock(wraps=datetime, now=lambda: now))
    tomorrow = now + timedelta(days=1)
    assert format_time_or_date(now.isoformat()) == format_iso_as_time(now.isoformat())
    assert format_time_or_date(tomorrow.isoformat()).startswith(f"{tomorrow:%Y-%m-%d} ")
