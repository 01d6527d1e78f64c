"""The arbitrator process (`thirdvote serve`), which does the I/O for the voting state machine.

`start` and `process` assemble it. `server` and `connection` serve the nodes, the `ledger_*` modules
record which nodes may have the vote, and `control` serves the command line and the dashboard.
"""
