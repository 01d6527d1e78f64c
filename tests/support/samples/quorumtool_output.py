"""Sample output of `corosync-quorumtool`: a header, and the member lists that can follow it."""

# `corosync-quorumtool -s` prints this header and a member table, with or without a device.
QUORUM_HEADER = """\
Quorum information
------------------
Date:             Tue Nov 24 04:13:18 2026
Quorum provider:  corosync_votequorum
Nodes:            2
Node ID:          1
Ring ID:          1.9
Quorate:          Yes

Votequorum information
----------------------
Expected votes:   3
Highest expected: 3
Total votes:      3
Quorum:           2  \n\
Flags:            Quorate Qdevice

Membership information
----------------------
"""
MEMBERS_WITH_DEVICE = """\
    Nodeid      Votes    Qdevice Name
         1          1    A,V,NMW n1 (local)
         2          1    A,V,NMW n2
         0          1            Qdevice
"""
MEMBERS_WITHOUT_DEVICE = """\
    Nodeid      Votes Name
         1          1 n1 (local)
         2          2 n2
"""
