"""Parse the settings of the daemon on a node: corosync-qdevice or `thirdvote node`."""
