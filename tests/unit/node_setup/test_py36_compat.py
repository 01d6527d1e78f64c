"""Tests that the stand-ins for Python 3.6 behave like the real `dataclasses`."""

# With this, classes keep their annotations in `__dict__`, as they do in Python 3.6.
from __future__ import annotations

import dataclasses

import pytest

from thirdvote.node_setup import py36_compat


@pytest.fixture(params=[dataclasses, py36_compat], ids=["real", "stand-in"])
def module(request):
    return request.param


@pytest.fixture
def node_class(module):
    @module.dataclass(frozen=True)
    class Node:
        name: str
        votes: int = 1

    return Node


def test_instances_are_compared_by_their_fields(node_class):
    assert node_class("n1") == node_class(votes=1, name="n1")
    assert node_class("n1") != node_class("n1", 2)
    assert node_class("n1") != ("n1", 1)
    assert len({node_class("n1"), node_class(votes=1, name="n1"), node_class("n2")}) == 2


def test_replace_returns_a_changed_copy(module, node_class):
    node = node_class("n1")

    changed = module.replace(node, votes=2)

    assert vars(changed) == {"name": "n1", "votes": 2}
    assert repr(node).endswith("Node(name='n1', votes=1)")


def test_fields_have_defaults_and_metadata(module):
    @module.dataclass
    class Node:
        token_ms: int = module.field(metadata={"key": "token"})
        votes: int = module.field(default=1, compare=False)
        name: str = "n1"

    node = Node(3_000)

    assert vars(node) == {"token_ms": 3_000, "votes": 1, "name": "n1"}
    assert [(field.name, field.default, dict(field.metadata)) for field in module.fields(node)] == [
        ("token_ms", module.MISSING, {"key": "token"}),
        ("votes", 1, {}),
        ("name", "n1", {}),
    ]


def test_wrong_arguments_raise_type_error(node_class):
    """`journal.read_entry` recognises a corrupt entry by this error."""
    with pytest.raises(TypeError):
        node_class()
    with pytest.raises(TypeError):
        node_class("n1", 1, 2)
    with pytest.raises(TypeError):
        node_class("n1", unknown=1)


def test_mutable_instances_cannot_be_hashed(module):
    @module.dataclass
    class Flag:
        is_set: bool = False

    with pytest.raises(TypeError):
        hash(Flag())
