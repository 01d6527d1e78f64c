"""Convert JSON values to the models in `shapes`, guided by their type hints.

`core/portable/json_encoding.py` does the reverse, which nodes need too.
"""

from __future__ import annotations

import types
from collections.abc import Mapping
from dataclasses import MISSING, Field, fields, is_dataclass
from enum import Enum
from functools import cache
from typing import Any, TypeVar, Union, get_args, get_origin, get_type_hints

from thirdvote.core.portable.json_encoding import get_keys
from thirdvote.errors import UserError

T = TypeVar("T")

_VERSION_MISMATCH_HINT = "install the same version of thirdvote on both sides"


def from_json(annotation: type[T], value: Any, name: str = "") -> T:
    """Convert parsed JSON to the type `annotation`. Unknown keys are ignored.

    Error messages call the value `name`, or else by its type.

    Raises:
        UserError: If a required key is missing, or a value has the wrong type.
    """
    decoded: T = _decode(
        annotation, value, path=name or getattr(annotation, "__name__", "the value")
    )
    return decoded


def _decode(annotation: Any, value: Any, path: str) -> Any:
    """Convert one value. `path` locates it in error messages, as in "Status.ledger.state"."""
    if type(value) is annotation:
        return value
    is_model, origin, arguments = _inspect(annotation)
    if is_model:
        return _decode_model(annotation, value, path)

    if origin is types.UnionType or origin is Union:
        # The only supported union is `X | None`.
        if value is None and type(None) in arguments:
            return None
        (inner_type,) = (argument for argument in arguments if argument is not type(None))
        return _decode(inner_type, value, path)
    if origin is tuple and isinstance(value, list):
        return tuple(
            _decode(arguments[0], item, f"{path}[{index}]") for index, item in enumerate(value)
        )

    is_enum = isinstance(annotation, type) and issubclass(annotation, Enum)
    if is_enum and value in [member.value for member in annotation]:
        return annotation(value)
    # JSON does not distinguish 1 from 1.0.
    if annotation is float and isinstance(value, int) and not isinstance(value, bool):
        return float(value)
    raise UserError(f"{path} is {value!r:.80}, which has the wrong type", _VERSION_MISMATCH_HINT)


@cache
def _inspect(annotation: Any) -> tuple[bool, Any, tuple[Any, ...]]:
    """Return whether a type is a model, its origin and its arguments.

    A snapshot of 500 clusters has tens of thousands of values, but only a few dozen types.
    """
    return is_dataclass(annotation), get_origin(annotation), get_args(annotation)


def _decode_model(model: Any, value: Any, path: str) -> Any:
    if not isinstance(value, Mapping):
        raise UserError(f"{path} is {value!r:.80}, not an object", _VERSION_MISMATCH_HINT)
    arguments = {}
    keys = get_keys(model)
    for field, annotation in get_typed_fields(model):
        key = keys[field.name]
        if key in value:
            arguments[field.name] = _decode(annotation, value[key], f"{path}.{key}")
        elif field.default is MISSING:
            raise UserError(f"{path} has no {key}", _VERSION_MISMATCH_HINT)
    return model(**arguments)


@cache
def get_typed_fields(model: Any) -> tuple[tuple[Field[Any], Any], ...]:
    """Return each field of a model class, paired with its resolved type hint."""
    hints = get_type_hints(model)
    return tuple((field, hints[field.name]) for field in fields(model))
