"""The defaults that `ControlClient` and the commands share.

Health checks import this module every few seconds, so it imports nothing.
"""

# The timeout of each operation on the control socket. The arbitrator is local, so it should respond
# quickly.
CONTROL_TIMEOUT_S = 10.0

# The control socket of the systemd service.
SERVICE_SOCKET_PATH = "/var/lib/thirdvote/control.sock"

# A host that has one of these files may be a cluster node.
COROSYNC_CONF_PATHS = ("/etc/pve/corosync.conf", "/etc/corosync/corosync.conf")
