"""Minimal stand-ins for `dataclasses` (Python 3.7) and `typing.Protocol` (3.8).

Only the program that nodes download uses them. They cover just what that program needs: there is
no `__post_init__` and no inheritance of fields, and all fields are compared.
"""

from __future__ import annotations

import sys
import typing
from types import ModuleType, SimpleNamespace
from typing import Any

MISSING = object()


def fill_in() -> None:
    """Add the missing parts to the standard library. Call this before importing our modules."""
    vars(typing).setdefault("Protocol", object)
    if sys.version_info < (3, 7):
        module = ModuleType("dataclasses")
        vars(module).update(dataclass=dataclass, field=field, fields=fields, replace=replace)
        sys.modules["dataclasses"] = module


def dataclass(cls: Any = None, frozen: bool = False) -> Any:
    """Add `__init__`, `__repr__`, `__eq__` and, if `frozen`, `__hash__` to a class."""
    if cls is None:
        return lambda cls: dataclass(cls, frozen)
    names = list(vars(cls).get("__annotations__", {}))
    cls._fields = [_describe_field(name, vars(cls).get(name, MISSING)) for name in names]
    defaults = {item.name: item.default for item in cls._fields if item.default is not MISSING}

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


def field(default: Any = MISSING, metadata: Any = None, compare: bool = True) -> Any:
    """Return the description of a field, still without its name."""
    return SimpleNamespace(default=default, metadata=metadata or {})


def _describe_field(name: str, value: Any) -> Any:
    described = value if isinstance(value, SimpleNamespace) else field(value)
    described.name = name
    return described


def fields(model: Any) -> Any:
    """Return the descriptions of the fields of a class or an instance."""
    return model._fields


def replace(instance: Any, **changes: Any) -> Any:
    """Return a copy with some fields changed."""
    return type(instance)(**dict(vars(instance), **changes))
