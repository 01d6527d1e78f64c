"""A complete arbitrator in a thread of the test's process, which is cheaper than a subprocess."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest import mock

from tests.support.fakes.child_call import fake_call_in_subprocess
from tests.support.servers.arbitrator_process import RunningArbitrator
from tests.support.waiting import poll_until
from thirdvote.arbitrator import process, resources
from thirdvote.cli.options import is_listening
from thirdvote.cli.settings import load
from thirdvote.common.children import child_process
from thirdvote.common.net.tcp import listen_tcp
from thirdvote.control_client import ControlClient
from thirdvote.core.settings import CONTROL_SOCKET

DISABLED = ("enroll-ssh", "enroll-https", "dashboard", "host-names", "qnetd-socket")


@contextmanager
def arbitrator_thread(data):
    """Run an arbitrator without child processes, and yield a `RunningArbitrator`."""
    data.mkdir(mode=0o700, exist_ok=True)
    settings = load({"data": str(data)} | dict.fromkeys(DISABLED, "off")).settings
    control = data / CONTROL_SOCKET
    with (
        mock.patch.object(child_process, "call_in_subprocess", fake_call_in_subprocess),
        # These would change the whole process.
        mock.patch.multiple(process, signals=mock.DEFAULT, _tune_interpreter=mock.DEFAULT),
        mock.patch.object(resources, "raise_fd_limit", return_value=1_024),
        listen_tcp("127.0.0.1", 0, 4, 10) as listener,
        ThreadPoolExecutor(1) as executor,
    ):
        port = listener.getsockname()[1]
        running = executor.submit(process.run, settings, listener, None)
        poll_until(lambda: running.done() or is_listening(control), "the arbitrator has started")
        try:
            yield RunningArbitrator(data, control, port)
        finally:
            if not running.done():
                with ControlClient(control) as client:
                    client.request({"command": "shutdown"})
            running.result()
