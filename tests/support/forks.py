"""A marker for tests that must fork the test process."""

import pytest

# Each xdist worker has a thread that talks to the controller, so Python warns of every fork.
# The children never use that connection, so they cannot wait for its locks.
forks = pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
