"""Choose the points at which tests kill a run.

By default, the tests try a sample. These commands try every point, in half an hour together:

    TEST_KILLS=all pytest tests/unit/node_setup/tasks/test_killed.py
    TEST_KILLS=all pytest tests/e2e/test_pasted_script.py
"""

from __future__ import annotations

import os
import random

TRY_ALL_POINTS = os.environ.get("TEST_KILLS") == "all"
KILL_TEST_TIMEOUT_S = 3_600 if TRY_ALL_POINTS else 600


def choose_kill_points(count, sample_size):
    """Return a sorted sample of `range(count)`.

    The seed is fixed, so that an unrelated change does not fail by chance.
    """
    if TRY_ALL_POINTS:
        return range(count)
    return sorted(random.Random(count).sample(range(count), min(sample_size, count)))
