"""The classes of violation that each story is known to have, by its seed or its name.

A story must have exactly these, so delete an entry with its fix. Every listed seed is played.
"""

KNOWN_FAILURES = {
    # An outage during which the arbitrator was down is not notified afterwards.
    "arbitrator fails at night": {"no urgent alert: lone node without arbitrator"},
    "arbitrator reboots at night": {"no urgent alert: lone node without arbitrator"},
    # The loss of all nodes is notified only after an hour.
    "power cut of both nodes": {"no urgent alert: both nodes gone"},
    11: {"no urgent alert: both nodes gone"},
    "switch reboot": {"no urgent alert: both nodes gone"},
    # The last node to have the vote is blamed, although it was shut down.
    "stale node loses the arbitrator": {"urgent alert without an outage"},
    # The events cannot show that a node has started and failed, or that only its daemon stopped.
    23: {"false now: N was shut down", "false lane: planned"},
    145: {"false now: N was shut down"},
}
