"""The tests of `test_docker.py` on Debian 12, with Docker 20.10 and docker-compose 1.29.

They have their own file so that another worker can run them at the same time.
"""

import pytest

from tests.e2e import test_docker
from tests.e2e.test_docker import *  # noqa: F403

pytestmark = [pytest.mark.versions, *test_docker.pytestmark]

SUITE = "bookworm"
