"""The wordings of one rule: with HA, migrate a VM only five minutes after a node has returned.

Until then, HA may be unable to fence that node. `thirdvote-take-over` is a shell script, so it has
its own copies of the rule.
"""

_RULE_TEXT = "migrate no VM until the nodes have been connected, with HA running, for five minutes"

# For a step that brings a node back.
BEFORE_RETURN_TEXT = f"with HA, keep failback off, and {_RULE_TEXT} ('Migrating VMs' in the manual)"

# For the notification that a node is back.
AFTER_RETURN_TEXT = f"With HA, {_RULE_TEXT}"

# For the title of a step that has further parts.
WAIT_TEXT = "wait five minutes with HA running"
