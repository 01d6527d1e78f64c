"""The tests of `test_docker.py` on Debian 12, with Docker 20.10 and docker-compose 1.29.

They have their own file so that another worker can run them at the same time.
"""

from tests.e2e.test_docker import *  # noqa: F403

SUITE = "bookworm"
