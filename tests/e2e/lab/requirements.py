"""Checks whether the test host can run real Corosync nodes. `make test` ends with the answer."""

import os
import shutil
import subprocess

REQUIRED_PROGRAMS = (
    "corosync",
    "corosync-quorumtool",
    "corosync-cfgtool",
    "corosync-qdevice",
    "corosync-qdevice-tool",
    "corosync-qdevice-net-certutil",
    "corosync-qnetd",
    "certutil",
    "ip",
    "mount",
    "nft",
    "nsenter",
    "unshare",
)


def get_nodes_skip_reason():
    """Return the reason to skip tests that need real nodes, or "" if they can run."""
    if os.geteuid() != 0:
        return "needs root, for network namespaces"
    if missing := [program for program in REQUIRED_PROGRAMS if shutil.which(program) is None]:
        return f"not installed: {', '.join(missing)}; scripts/test-programs installs them"
    probe = subprocess.run(
        ["unshare", "--net", "--pid", "--fork", "--mount-proc", "ip", "link", "set", "lo", "up"],
        capture_output=True,
        text=True,
        check=False,
    )
    if probe.returncode != 0:
        return f"no namespaces: {probe.stderr.strip()}"
    return ""


if __name__ == "__main__" and (reason := get_nodes_skip_reason()):
    print(
        f"No test ran on real Corosync nodes ({reason}); for that, run `make test` as root on "
        "Debian 12, in a virtual machine or a privileged container."
    )
