"""Fixtures for the tests of the control socket: a running arbitrator, and a client of it."""

import pytest

from tests.unit.arbitrator.control.helpers import run_control_server


@pytest.fixture
async def harness(tmp_path):
    async with run_control_server(tmp_path) as harness:
        yield harness


@pytest.fixture
async def client(harness):
    return await harness.connect()
