"""The arbitrator process (`thirdvote serve`), which does the I/O for the voting state machine.

`start` and `process` assemble it. `server` and `network` serve the nodes, `ledger` records which
nodes may have the vote, `clusters` knows everything else about them, and `control` serves the
command line and the dashboard.
"""
