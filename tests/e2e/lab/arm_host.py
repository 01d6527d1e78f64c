"""A lab machine with Debian for 32-bit ARM, like an older Raspberry Pi. QEMU runs its programs."""

import subprocess
from pathlib import Path

import pytest

from tests.e2e.lab.debian import BOOTSTRAP_TIMEOUT_S, ENVIRONMENT, ROOT
from tests.e2e.lab.machine import Machine

EMULATE_ARM = ROOT / "scripts/emulate-arm"
QEMU_RULE = Path("/usr/lib/binfmt.d/qemu-arm.conf")

# Compiling the modules takes most of this time.
INSTALL_TIMEOUT_S = 600

# Arguments: the root file system, the machine's folder, and the package.
MOUNT_SCRIPT = """
cd "$2"
mkdir layers root
mount -t tmpfs tmpfs layers
mkdir layers/up layers/work
mount -t overlay -o "lowerdir=$1,upperdir=$2/layers/up,workdir=$2/layers/work" overlay root
for directory in dev proc sys; do mount --rbind /$directory root/$directory; done
mkdir lib/thirdvote root/var/lib/thirdvote
mount --bind lib/thirdvote root/var/lib/thirdvote
cp "$3" root/var/tmp/thirdvote.deb
"""

# The emulated system has no systemd, so this stands in for thirdvote.service.
SERVE_SCRIPT = """
install -d -o thirdvote -g thirdvote -m 700 /var/lib/thirdvote
umask 077
export THIRDVOTE_CONFIG=/etc/thirdvote/thirdvote.toml XDG_DATA_HOME=/var/lib
exec setpriv --reuid=thirdvote --regid=thirdvote --clear-groups /usr/bin/thirdvote serve
"""


def shared_arm_root():
    """Return the root file system, which is created once per test host.

    Skip the test if this host cannot emulate ARM.
    """
    if not QEMU_RULE.exists():
        pytest.skip("not installed: qemu-user-static; `scripts/test-programs versions` installs it")
    probe = subprocess.run([EMULATE_ARM, "true"], capture_output=True, text=True, check=False)
    if probe.returncode:
        pytest.skip(f"needs binfmt_misc in a user namespace (Linux 6.7): {probe.stderr.strip()}")
    path = subprocess.check_output(
        [ROOT / "scripts/armhf-root"], text=True, timeout=BOOTSTRAP_TIMEOUT_S
    )
    return Path(path.strip())


class ArmHost(Machine):
    """An arbitrator that installs the Debian package when it starts. It can start only once."""

    def __init__(self, switch, folder, root, package):
        super().__init__(switch, "pi", 50, folder)
        self._root = root
        self._package = package
        self._enter_arm = (EMULATE_ARM, "chroot", folder / "root")

    def start_server(self):
        self.run("sh", "-ec", MOUNT_SCRIPT, "sh", self._root, self.folder, self._package)
        dpkg = self.start("dpkg", *self._enter_arm, "dpkg", "-i", "/var/tmp/thirdvote.deb")
        assert dpkg.wait(INSTALL_TIMEOUT_S) == 0, dpkg.log.read_text()
        self.start("thirdvote", *self._enter_arm, "sh", "-ec", SERVE_SCRIPT)

    def run_emulated(self, *command):
        """Run a command of the ARM system, and return its standard output."""
        return self.run(*self._enter_arm, *command)

    def environment(self):
        return ENVIRONMENT
