"""`thirdvote node`: the quorum device daemon of a cluster node, which replaces corosync-qdevice.

`service` is the process, `daemon` does the I/O for one run of Corosync, and `core` makes the
decisions. "Stock" refers to Corosync's own corosync-qdevice and corosync-qnetd.
"""
