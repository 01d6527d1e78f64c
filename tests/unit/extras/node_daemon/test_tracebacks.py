"""The node daemon logs unexpected exceptions."""

from tests.support.crash_log import assert_crash_is_logged

CRASHING_NODE = """
import asyncio
from thirdvote.common.qdevice.advanced import AdvancedSettings
from thirdvote.extras.node_daemon import service
async def run(self):
    asyncio.get_running_loop().call_soon(int, "x")
    await asyncio.sleep(0)
    1 / 0
service.NodeService.run = run
advanced = AdvancedSettings(local_socket_file="tool.sock")
service.run(service.NodeOptions(advanced, log_format="json", real_time=False))
"""


def test_daemon_logs_the_exception_that_ends_it(tmp_path):
    assert_crash_is_logged(tmp_path, CRASHING_NODE, ["ValueError", "ZeroDivisionError"])
