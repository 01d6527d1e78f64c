"""Warn of Corosync's `wait_for_all`, which turns a late vote into a lasting loss of quorum.

If `safe` waits for longer than `sync_timeout`, the survivors lose quorum until the vote arrives.
With this option, Corosync then waits for all nodes again. Many settings and faults can make the
vote that late, so the warning appears even if the cluster still has a forecast.
"""

WAIT_FOR_ALL_RISK_TEXT = "`wait_for_all` can prevent failover"
WAIT_FOR_ALL_HINT = 'follow "Remove wait_for_all" in docs/faster-failover.md'
