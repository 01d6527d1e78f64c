"""Tests for the helpers and value types in `thirdvote.types`."""

import pytest

from thirdvote.types import (
    MAX_PRINTED_NAME_LENGTH,
    ClusterName,
    NodeId,
    RingId,
    TieBreaker,
    TieBreakerMode,
    format_cluster_name,
    unmap_ipv4,
)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        (b"cluster1", "cluster1"),
        ("büro".encode(), "büro"),
        (b"two\nlines", "two\\nlines"),
        (b"\x1b[31mred", "\\x1b[31mred"),
        (b"a\\nb", "a\\\\nb"),
        (b"cut\0here", "cut\\x00here"),
        (b"\xff\xfe", "\\xff\\xfe"),
        ("right\u202eleft".encode(), "right\\u202eleft"),
        (b"", ""),
    ],
)
def test_cluster_name_escapes_control_characters(name, expected):
    assert format_cluster_name(ClusterName(name)) == expected


def test_long_cluster_name_is_truncated():
    formatted = format_cluster_name(ClusterName(b"x" * 32_000))
    assert len(formatted) == MAX_PRINTED_NAME_LENGTH + 1
    assert formatted.endswith("…")


def test_escaped_cluster_names_stay_distinct():
    """A literal backslash sequence in a name must not look like an escaped character."""
    assert format_cluster_name(ClusterName(b"a\nb")) != format_cluster_name(ClusterName(b"a\\nb"))
    assert format_cluster_name(ClusterName(b"\xff")) != format_cluster_name(ClusterName(b"\\xff"))


def test_ring_id_is_formatted_like_corosync():
    assert str(RingId(NodeId(1), 26)) == "1.1a"


@pytest.mark.parametrize(
    ("tie_breaker", "preferred"),
    [
        (TieBreaker(TieBreakerMode.LOWEST), 2),
        (TieBreaker(TieBreakerMode.HIGHEST), 3_000_000_000),
        (TieBreaker(TieBreakerMode.NODE_ID, NodeId(7)), 7),
    ],
)
def test_tie_breaker_chooses_preferred_node(tie_breaker, preferred):
    assert tie_breaker.choose_node([NodeId(3_000_000_000), NodeId(2), NodeId(5)]) == preferred


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("::ffff:192.0.2.1:40001", "192.0.2.1:40001"),
        ("[::ffff:192.0.2.1]:40001", "192.0.2.1:40001"),
        ("2001:db8::1:40001", "2001:db8::1:40001"),
    ],
)
def test_unmap_ipv4_strips_dual_stack_prefix(address, expected):
    assert unmap_ipv4(address) == expected
