"""Minimal stand-ins for `dataclasses` (Python 3.7) and `typing.Protocol` (3.8).

Only the program that nodes download uses them. They cover just what that program needs: there is
no `field`, no `__post_init__`, and no inheritance of fields.
"""

from __future__ import annotations

import sys
import typing
from types import ModuleType
from typing import Any


def fill_in() -> None:
    """Add the missing parts to the standard library. Call this before importing our modules."""
    vars(typing).setdefault("Protocol", object)
    if sys.version_info < (3, 7):
        module = ModuleType("dataclasses")
        vars(module).update(dataclass=dataclass, replace=replace, asdict=asdict)
        sys.modules["dataclasses"] = module


def dataclass(cls: Any = None, frozen: bool = False) -> Any:
    """Add `__init__`, `__repr__`, `__eq__` and, if `frozen`, `__hash__` to a class."""
    if cls is None:
        return lambda cls: dataclass(cls, frozen)
    names = list(vars(cls).get("__annotations__", {}))
    defaults = {name: vars(cls)[name] for name in names if name in vars(cls)}

    def initialize(self: Any, *args: Any, **kwargs: Any) -> None:
        values = {**defaults, **dict(zip(names, args)), **kwargs}
        if len(args) > len(names) or values.keys() != set(names):
            raise TypeError("%s needs %s" % (cls.__name__, ", ".join(names)))
        vars(self).update((name, values[name]) for name in names)

    def represent(self: Any) -> str:
        fields = ", ".join("%s=%r" % item for item in vars(self).items())
        return "%s(%s)" % (cls.__name__, fields)

    def compare(self: Any, other: Any) -> Any:
        return vars(self) == vars(other) if type(self) is type(other) else NotImplemented

    def hash_fields(self: Any) -> int:
        return hash(tuple(vars(self).values()))

    cls.__init__ = initialize
    cls.__repr__ = represent
    cls.__eq__ = compare
    cls.__hash__ = hash_fields if frozen else None
    return cls


def replace(instance: Any, **changes: Any) -> Any:
    """Return a copy with some fields changed."""
    return type(instance)(**dict(vars(instance), **changes))


def asdict(instance: Any) -> Any:
    """Return the fields as a dict. Unlike the real `asdict`, this does not recurse."""
    return dict(vars(instance))
