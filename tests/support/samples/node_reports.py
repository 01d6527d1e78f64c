"""A node's own report, as the state machine receives it."""

from thirdvote.core.voting.node_reports import NodeReport

DEFAULTS = {
    "sync_timeout_ms": 30_000,
    "wait_for_all": False,
    "votes": 1,
    "expected_votes": 3,
    "links": (),
    "links_down": (),
    "uses_watchdog": False,
    "received_at": 0.0,
}


def build_node_report(*values, **fields):
    """Return a report with the leading fields of `NodeValues`, and defaults for the others."""
    return NodeReport(*values, **DEFAULTS | fields)
