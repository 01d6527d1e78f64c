"""Convert models, which are dataclasses, to JSON values. `api/codec.py` does the reverse."""

from __future__ import annotations

import json
from dataclasses import fields
from functools import lru_cache
from typing import Any


def to_json(value: Any) -> Any:
    """Convert a model, or a collection of models, to plain dictionaries and lists."""
    return json.loads(json.dumps(value, default=encode_model))


def encode_model(instance: Any) -> dict[str, Any]:
    """Return a model's fields by key. Pass this to `json.dumps` as `default`."""
    model: Any = type(instance)
    return {key: getattr(instance, name) for name, key in get_keys(model).items()}


@lru_cache(maxsize=None)  # noqa: UP033 - Python 3.6 has no `cache`
def get_keys(model: Any) -> dict[str, str]:
    """Return the JSON key of each field. That is its name, unless its metadata has a "key"."""
    return {field.name: field.metadata.get("key", field.name) for field in fields(model)}
