"""`thirdvote doctor`: diagnose nodes, arbitrators and the connections between them.

The `collect_*` modules inspect hosts and return the records that `observations` defines. The
`check_*` modules turn those records into *findings*, each with a severity and, where possible,
commands that solve the problem. A full run proceeds as follows:

1. `cli.doctor` parses the options, and calls `cli.doctor_report.run_doctor`.
2. `runner` selects the hosts, and runs the collectors on them.
3. `checks` runs all checks, and merges their findings.
4. With `--fix`, `runner` runs the safe repairs. If there were any, steps 2 and 3 are repeated.
5. `cli.doctor_report` prints the findings.

`health_check` implements `--quick`, and `node_status` reuses the checks for `thirdvote status`.

A node's *device* is its Corosync quorum device. It is provided by a daemon, `corosync-qdevice` or
`thirdvote-node`, which obtains the vote from the arbitrator. *Stock* refers to Corosync's own
programs, such as `corosync-qnetd`.
"""
