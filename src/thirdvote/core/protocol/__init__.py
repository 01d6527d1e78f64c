"""The qdevice-net protocol, which a node's daemon speaks with the arbitrator.

`messages`, `options` and `codec` define the wire format. `client_session` and `server_session`
implement the two ends of a connection. Nothing in this package does I/O or reads a clock.

"Stock" refers to Corosync's own programs: corosync-qdevice (client) and corosync-qnetd (server).
"""
