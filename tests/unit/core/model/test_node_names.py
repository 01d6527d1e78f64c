"""Tests for validating, selecting and formatting node names."""

import pytest

from thirdvote.api.shapes import NodeName
from thirdvote.core.model.node_names import (
    MAX_LISTED_NODES,
    SOURCE_ADMINISTRATOR,
    SOURCE_CLUSTER,
    SOURCE_DNS,
    SOURCE_PREVIOUS_CONFIG,
    authoritative_names,
    choose_names,
    filter_valid_names,
    find_nodes,
    format_node,
    format_nodes,
    names_by_id,
    validate_name,
)

NAMES = {1: "pve1", 2: "pve2", 12: "pve12"}


def test_list_uses_names_only_if_all_nodes_have_one():
    assert format_nodes([2, 1], NAMES) == "pve1, pve2"
    assert format_nodes([1, 2, 3], NAMES) == "nodes 1, 2, 3"
    assert format_nodes([], NAMES) == "no node"


def test_long_list_is_truncated():
    text = format_nodes(range(1, MAX_LISTED_NODES + 3), {})
    assert text == "nodes 1, 2, 3, 4, 5, 6, 7, 8 and 2 more"


def test_unnamed_node_is_labeled_by_id():
    assert [format_node(node, NAMES) for node in (1, 3)] == ["pve1", "node 3"]


def test_api_names_are_indexed_by_node_id():
    assert names_by_id([NodeName(node=2, name="pve2", source="host")]) == {2: "pve2"}


HOSTILE_NAMES = (
    "",
    " ",
    "node 2",
    "big node 12",
    "Nodes 1",
    "pve1\n",
    "pve\x1b[31m",
    "pve\u202e1",
    "<b>pve</b>",
    'pve"1',
    "pve`id`",
    "pve\\1",
    "p" * 65,
    "\ud800p",
)


@pytest.mark.parametrize("source", [SOURCE_ADMINISTRATOR, SOURCE_CLUSTER, SOURCE_DNS])
@pytest.mark.parametrize("text", HOSTILE_NAMES)
def test_hostile_name_is_rejected(text, source):
    with pytest.raises(ValueError, match="a name "):
        validate_name(text, source)


def test_administrator_name_allows_spaces_and_unicode():
    for name in ("Rack 3, oben", "Zürich (links)", "сервер один", "仙台", "node2", "R&D"):
        assert validate_name(f" {name} ") == name


@pytest.mark.parametrize("name", ["Rack 3", "Zürich (links)", "pve1;reboot", "pve1/2"])
def test_name_from_cluster_must_be_host_name(name):
    with pytest.raises(ValueError, match="letters, digits"):
        validate_name(name, SOURCE_CLUSTER)


def test_host_name_allows_unicode_letters():
    too_long = "仙" * 22  # 66 bytes in UTF-8.

    names = filter_valid_names({1: "pve1.büro.lan", 2: "仙台", 3: too_long}, SOURCE_CLUSTER)

    assert names == {1: "pve1.büro.lan", 2: "仙台"}


def test_name_of_64_characters_is_accepted():
    assert validate_name("p" * 64, SOURCE_CLUSTER) == "p" * 64


def test_invalid_names_are_dropped():
    names = filter_valid_names({1: "pve1", 2: "pve 2", 3: "PVE4"}, SOURCE_CLUSTER)
    assert names == {1: "pve1", 3: "PVE4"}


@pytest.mark.parametrize("text", ["3", "1.2"])
def test_numeric_name_is_never_displayed(text):
    with pytest.raises(ValueError, match="numbers are node ids"):
        validate_name(text)

    # A cluster may have such a host name, so it is valid there, but it is not chosen.
    host_name = validate_name(text, SOURCE_CLUSTER)
    assert choose_names({SOURCE_CLUSTER: {1: host_name}, SOURCE_DNS: {2: text}}) == ()


def test_precedence_is_administrator_cluster_dns():
    selected = choose_names(
        {
            SOURCE_DNS: {1: "h1", 2: "h2", 3: "h3"},
            SOURCE_CLUSTER: {1: "c1", 2: "c2"},
            SOURCE_ADMINISTRATOR: {1: "a1"},
        }
    )
    assert [(entry.node, entry.name, entry.source) for entry in selected] == [
        (1, "a1", SOURCE_ADMINISTRATOR),
        (2, "c2", SOURCE_CLUSTER),
        (3, "h3", SOURCE_DNS),
    ]


@pytest.mark.parametrize(
    ("sources", "expected"),
    [
        pytest.param(
            {
                SOURCE_CLUSTER: {1: "pve1"},
                SOURCE_ADMINISTRATOR: {1: "Rack 1"},
                SOURCE_DNS: {2: "rack 1"},
            },
            {1: "Rack 1"},
            id="DNS repeats administrator",
        ),
        pytest.param(
            {
                SOURCE_CLUSTER: {1: "pve1", 2: "pve2"},
                SOURCE_ADMINISTRATOR: {2: "PVE1"},
                SOURCE_DNS: {1: "other"},
            },
            {1: "pve1", 2: "pve2"},
            id="administrator repeats cluster",
        ),
        pytest.param(
            {SOURCE_CLUSTER: {1: "pve", 2: "PVE", 3: "pve3"}, SOURCE_DNS: {1: "pve", 2: "pve2"}},
            {2: "pve2", 3: "pve3"},
            id="cluster repeats itself",
        ),
    ],
)
def test_selected_names_are_unique(sources, expected):
    assert names_by_id(choose_names(sources)) == expected


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        ({}, {}),
        ({1: "pve1.example.com", 2: "pve2.example.com"}, {1: "pve1", 2: "pve2"}),
        (
            {1: "pve.north", 2: "PVE.south", 3: "other"},
            {1: "pve.north", 2: "PVE.south", 3: "other"},
        ),
        ({1: "pve1.example", 2: "nat.example", 3: "nat.example"}, {1: "pve1.example"}),
    ],
)
def test_domain_is_stripped_if_unambiguous(names, expected):
    assert names_by_id(choose_names({SOURCE_DNS: names})) == expected


def make_names(*names):
    return [NodeName(node=node, name=name, source=source) for node, name, source in names]


def test_node_lookup_by_id_or_name():
    names = make_names(
        (1, "pve1", SOURCE_CLUSTER),
        (1, "upstairs", SOURCE_ADMINISTRATOR),
        (2, "pve2", SOURCE_CLUSTER),
        (3, "pve2", SOURCE_ADMINISTRATOR),
    )

    assert find_nodes("PVE1", names) == [1]
    assert find_nodes("upstairs", names) == [1]
    assert find_nodes("3", names) == [3]
    assert find_nodes("007", names) == [7]
    assert find_nodes("pve4", names) == []
    assert find_nodes("", names) == []
    assert find_nodes("pve2", names) == [2, 3]


def test_numeric_host_name_makes_lookup_ambiguous():
    names = make_names((1, "2", SOURCE_CLUSTER), (2, "1", SOURCE_CLUSTER))
    assert find_nodes("2", names) == [1, 2]


def test_possibly_outdated_names_are_not_certain():
    names = make_names(
        (1, "pve1", SOURCE_CLUSTER),
        (2, "Rack 2", SOURCE_ADMINISTRATOR),
        (3, "pve3", SOURCE_DNS),
        (4, "pve4", SOURCE_PREVIOUS_CONFIG),
    )
    assert authoritative_names(names) == {1: "pve1", 2: "Rack 2"}
