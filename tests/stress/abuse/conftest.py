"""One arbitrator that is shared by all tests of a module."""

import pytest

from tests.stress.abuse.harness import running_harness


@pytest.fixture(scope="module")
def harness(tmp_path_factory):
    """An arbitrator without late echo replies, whose margin is too small for a busy machine."""
    with running_harness(tmp_path_factory.mktemp("arbitrator"), "--late-answers", "off") as running:
        yield running
