"""The sections of the manual to which advice links."""

from thirdvote.api.shapes import ManualSection


def _section(page: str, heading: str) -> ManualSection:
    anchor = heading.lower().replace("'", "").replace(" ", "-")
    return ManualSection(heading=heading, path=f"{page}#{anchor}")


FAILED_NODE = _section("outages", "A node has died")
NO_QUORUM = _section("outages", "No quorum")
BRING_BACK = _section("outages", "Bring a node back")
DEAD_LAN = _section("outages", "A node has no LAN")
DEAD_LINK = _section("troubleshooting", "A link is down")
SECOND_LINK = _section("high-availability", "Add a second link")
CHECK_GUESTS = _section("high-availability", "Check your guests")
NON_HA_GUESTS = _section("outages", "Non-HA guests")
BEFORE_REJOIN = _section("outages", "Before you start a failed node")
SAVE_DISKS = _section("outages", "Save data from a replicated disk")
SAVE_CONFIGURATION = _section("recovery", "Save the failed node's configuration")
WAITING_NODE = _section("outages", "The surviving node waits")
TAKEOVER = _section("outages", "Take over from a failed node")
REPLACE_NODE = _section("maintenance", "Replace a node")
ADDRESS_CHANGE = _section("maintenance", "Change the arbitrator's address")
START_ORDER = _section("maintenance", "Switch everything on")
GUEST_RUNS_TWICE = _section("recovery", "A guest runs on both nodes")
RELEASE = _section("recovery", "Confirm that a node is off")
ARBITRATOR_DOWN = _section("outages", "The arbitrator is down")
ONE_NODE_ALONE = _section("forced-node", "One node alone")
RETURN_TO_TWO = _section("forced-node", "Return to two nodes")
SPLIT = _section("outages", "Both nodes are up")
MISSING_VOTE = _section("troubleshooting", "The vote is missing")
NOT_CONNECTED = _section("troubleshooting", "No node is connected")
