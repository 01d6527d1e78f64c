"""Run thirdvote under the names of corosync-qnetd, corosync-qdevice and their tools."""
