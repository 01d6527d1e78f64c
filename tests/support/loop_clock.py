"""Control time in a test's event loop.

Tests wait for events, however slow the machine is, and advance the clock to trigger a timeout.
"""

from __future__ import annotations

import asyncio

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S

# Enough iterations for the event loop to read all pending data, and for every task to block again.
SETTLE_ITERATIONS = 100


async def wait_until(condition):
    """Poll `condition`. Use this for changes that send no event, such as a new file."""
    async with asyncio.timeout(WAIT_TIMEOUT_S):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.005)


async def settle():
    """Let the event loop finish the work that is ready."""
    for _ in range(SETTLE_ITERATIONS):
        await asyncio.sleep(0)


async def advance_loop_clock(seconds):
    """Finish pending work, and then advance the running loop's clock.

    This also brings the test's own timeouts closer.
    """
    await settle()
    loop = asyncio.get_running_loop()
    loop.time = lambda time=loop.time: time() + seconds
