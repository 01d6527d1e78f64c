"""Scale Hypothesis example counts: all examples in `.ci/run`, and a tenth elsewhere."""

import math

from hypothesis import settings

# The default `max_examples` of the profile `all` in `tests/conftest.py`.
FULL_EXAMPLE_COUNT = 100


def scale_examples(full_count):
    """Scale the full count to the active profile, rounding up."""
    return math.ceil(full_count * settings.default.max_examples / FULL_EXAMPLE_COUNT)
