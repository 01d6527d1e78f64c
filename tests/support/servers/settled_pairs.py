"""A real HTTPS service and control socket whose clusters look healthy, for `ok-to-stop`."""

from contextlib import AsyncExitStack, contextmanager
from dataclasses import replace
from types import SimpleNamespace

from tests.support.samples.clusters import build_cluster, build_node
from tests.support.servers.arbitrator_process import RunningArbitrator
from tests.support.servers.enrolment_https import run_https_service
from tests.unit.arbitrator.control.helpers import join, run_control_server
from thirdvote.core.model.event_details import EventDetails
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.types import LogLevel


@contextmanager
def serve_settled_pairs(directory, *names):
    """Yield the servers. Set the result's `together_s` to change since when the nodes have met."""
    control = directory / "s"
    with run_https_service(directory / "data", control=str(control)) as https:
        stack = AsyncExitStack()
        server = https.run(stack.enter_async_context(run_control_server(directory))).server
        authority = RunningArbitrator(https.data, control, port=0).authority()
        pairs = SimpleNamespace(
            server=server, https=https, control=control, authority=authority, together_s=900.0
        )

        def snapshot(name, *_):
            if name.decode() not in names:
                return None
            state = {"responsive": True, "quorate": True, "tls": True}
            nodes = (build_node(n, membership_for_s=pairs.together_s, **state) for n in (1, 2))
            return replace(build_cluster(*nodes), name=name.decode())

        async def connect():
            join(server, *map(str.encode, names))
            server.voting.snapshot = snapshot
            details = EventDetails(members=(1, 2), configured=(1, 2))
            for name in names:
                server.emit(LogEvent(LogLevel.INFO, EventKind.JOINED, "", name, 2))
                for node in (1, 2):
                    event = LogEvent(LogLevel.INFO, EventKind.CHANGED, "", name, node)
                    server.emit(replace(event, details=details))

        https.run(connect())
        try:
            yield pairs
        finally:
            https.run(stack.aclose())


def advance(server, seconds):
    now = server.now
    server.now = lambda: now() + seconds
