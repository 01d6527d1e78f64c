"""Run the operations of a sample group against the simulator's model of etcd."""

from thirdvote.extras.group.etcd_operations import Candidate, Group

GROUP = Group("default")
FIRST_CANDIDATE = Candidate(GROUP, lease=11, lease_s=3, name="a", since="2026-01-01T00:00:00+00:00")
SECOND_CANDIDATE = Candidate(
    GROUP, lease=22, lease_s=3, name="b", since="2026-01-01T00:00:01+00:00"
)


def run_operation(store, operation, stop_before=None):
    """Execute an operation's requests against `store` and return its result.

    With `stop_before`, return the request at that index instead of sending it.
    """
    response = None
    count = 0
    while True:
        try:
            request = next(operation) if response is None else operation.send(response)
        except StopIteration as stop:
            return stop.value
        if count == stop_before:
            return request
        response = store.execute(request)
        count += 1
