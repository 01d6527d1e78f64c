"""Sample corosync.conf files, as distributions and cluster managers write them."""

# Debian's default file, with a second node added.
DEBIAN = """\
# Please read the corosync.conf.5 manual page
totem {
\tversion: 2

\t# Corosync itself works without a cluster name, but DLM needs one.
\tcluster_name: debian
\tcrypto_cipher: none
\tcrypto_hash: none
}

logging {
\tto_syslog: yes
\t#timestamp: hires
\tlogger_subsys {
\t\tsubsys: QUORUM
\t\tdebug: off
\t}
}

quorum {
\t# Enable and configure quorum subsystem (default: off)
\t# see also corosync.conf.5 and votequorum.5
\tprovider: corosync_votequorum
}

nodelist {
\t# Change/uncomment/add node sections to match cluster configuration

\tnode {
\t\t# Hostname of the node
\t\tname: node1
\t\tnodeid: 1
\t\tring0_addr: 10.0.0.1
\t\t#ring1_addr: 192.168.1.1
\t}
\tnode {
\t\tname: node2
\t\tnodeid: 2
\t\tring0_addr: 10.0.0.2
\t}
\t# ...
}
"""

# Written by `pvecm create` and `pvecm add`.
PROXMOX = """\
logging {
  debug: off
  to_syslog: yes
}

nodelist {
  node {
    name: pve1
    nodeid: 1
    quorum_votes: 1
    ring0_addr: 10.0.0.1
    ring1_addr: fd00::1
  }
  node {
    name: pve2
    nodeid: 2
    quorum_votes: 1
    ring0_addr: 10.0.0.2
    ring1_addr: fd00::2
  }
}

quorum {
  provider: corosync_votequorum
}

totem {
  cluster_name: office
  config_version: 7
  interface {
    linknumber: 0
  }
  ip_version: ipv4-6
  link_mode: passive
  secauth: on
  version: 2
}

"""

# Written by `pcs cluster setup`.
RED_HAT = """\
totem {
    version: 2
    cluster_name: hacluster
    transport: knet
    crypto_cipher: aes256
    crypto_hash: sha256
    cluster_uuid: 4d2ba1c7
}

nodelist {
    node {
        ring0_addr: node1.example.com
        name: node1
        nodeid: 1
    }

    node {
        ring0_addr: node2.example.com
        name: node2
        nodeid: 2
    }
}

quorum {
    provider: corosync_votequorum
    two_node: 1
}

logging {
    to_logfile: yes
    logfile: /var/log/cluster/corosync.log
    to_syslog: yes
    timestamp: on
}
"""

# Written by crmsh, which sets both expected_votes and two_node.
SUSE = """\
# Please read the corosync.conf.5 manual page
totem {
    version: 2
    cluster_name: hacluster
    config_version: 3
    clear_node_high_bit: yes
    token: 5000
}
quorum {

    # Enable and configure quorum subsystem (default: off)
    # see also corosync.conf.5 and votequorum.5
    provider: corosync_votequorum
    expected_votes: 2
    two_node: 1
}
nodelist {
    node {
        ring0_addr: 10.0.0.1
        nodeid: 1
    }
    node {
        ring0_addr: 10.0.0.2
        nodeid: 2
    }
}
"""

ALL_CONFS = {"debian": DEBIAN, "proxmox": PROXMOX, "red hat": RED_HAT, "suse": SUSE}


def with_nodes(text, count):
    """Return the configuration with nodes 3 to `count` inserted at the start of the nodelist."""
    head, opening, tail = text.partition("nodelist {\n")
    sections = ""
    for node_id in range(3, count + 1):
        sections += f"  node {{\n    name: n{node_id}\n    nodeid: {node_id}\n"
        sections += f"    ring0_addr: 10.0.0.{node_id}\n"
        if "  ring1_addr" in text:
            sections += f"    ring1_addr: fd00::{node_id}\n"
        sections += "  }\n"
    return f"{head}{opening}{sections}{tail}"
