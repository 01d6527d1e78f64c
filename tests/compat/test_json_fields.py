"""Tests that JSON output still has the fields and types that the last release had."""

import pytest

from tests.compat.answers import collect_field_types
from tests.compat.releases import load_recorded

pytestmark = pytest.mark.slow

RELEASED = load_recorded("answers.json")


@pytest.fixture(scope="module")
def current_fields(tmp_path_factory):
    return collect_field_types(tmp_path_factory.mktemp("answers"))


def is_compatible(released_types, current_types):
    """Return whether a field has gained no type except null. Types are separated by spaces."""
    allowed = {*released_types.split(), "null"}
    # A field that was only ever recorded as null may have any type.
    return allowed == {"null"} or set(current_types.split()) <= allowed


@pytest.mark.parametrize("query", RELEASED)
def test_released_fields_keep_their_types(query, current_fields):
    errors = []
    for path, released_types in RELEASED[query].items():
        current_types = current_fields[query].get(path)
        if current_types is None or not is_compatible(released_types, current_types):
            errors.append(f"{path}: was {released_types}, is {current_types or 'gone'}")
    assert errors == []
