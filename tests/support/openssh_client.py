"""Run the real OpenSSH clients with a test's own configuration, key and known hosts.

An askpass script enters the password.
"""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

TIMEOUT_S = 120.0

MISSING_PROGRAMS = [
    program
    for program in ("ssh", "scp", "sftp", "ssh-copy-id", "ssh-keygen")
    if shutil.which(program) is None
]

needs_openssh = pytest.mark.skipif(
    bool(MISSING_PROGRAMS), reason="needs OpenSSH's clients (Debian: openssh-client)"
)


class OpenSshClient:
    """The OpenSSH clients of a node, set up to reach the server at `address` and `port`."""

    def __init__(self, directory, address, port, password=""):
        self.folder = directory / "client"
        self.folder.mkdir(parents=True)
        # The path must be short, because `ssh-copy-id -s` creates a Unix socket below it.
        self._home = tempfile.TemporaryDirectory(prefix="tv-")
        (Path(self._home.name) / ".ssh").mkdir(mode=0o700)
        self.address = address
        self.port = port
        self.config = self.folder / "config"
        self.key = self.folder / "id"
        self.public_key = self.folder / "id.pub"
        self._password_file = self.folder / "password"
        self.password = password
        self._askpass = self.folder / "askpass"
        self._askpass.write_text(f"#!/bin/sh\ncat '{self._password_file}'\n", encoding="utf-8")
        self._askpass.chmod(0o700)
        subprocess.run(
            ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.key],
            check=True,
            timeout=TIMEOUT_S,
        )
        self.config.write_text(
            "Host *\n"
            f"  Port {port}\n"
            f"  UserKnownHostsFile {self.folder}/known_hosts\n"
            "  StrictHostKeyChecking accept-new\n"
            f"  IdentityFile {self.key}\n"
            "  IdentitiesOnly yes\n"
            "  NumberOfPasswordPrompts 1\n",
            encoding="utf-8",
        )

    @property
    def password(self):
        return self._password_file.read_text(encoding="utf-8").strip()

    @password.setter
    def password(self, password):
        self._password_file.write_text(f"{password}\n", encoding="utf-8")

    def ssh(self, *command, options=(), text=""):
        return self.run("ssh", *options, f"root@{self.address}", *command, text=text)

    def batch(self, *command, text=""):
        """Run ssh in batch mode, as `pvecm` does, so that it cannot use the password."""
        return self.run("ssh", "-o", "BatchMode=yes", "-lroot", self.address, *command, text=text)

    def copy_id(self, *options):
        return self.run("ssh-copy-id", *options, "-i", str(self.public_key), f"root@{self.address}")

    def scp(self, source, target, *options):
        return self.run("scp", *options, str(source), str(target))

    def sftp(self, script):
        return self.run("sftp", "-b", "-", f"root@{self.address}", text=script)

    def remote_path(self, path):
        """Return scp's notation for a path on the server."""
        return f"root@[{self.address}]:{path}"

    def run(self, program, *arguments, text=""):
        """Run an OpenSSH program with this configuration, and with `text` as its stdin."""
        return subprocess.run(
            [program, "-F", str(self.config), *arguments],
            input=text,
            capture_output=True,
            text=True,
            env=self.environment(),
            timeout=TIMEOUT_S,
            check=False,
        )

    def environment(self):
        """Return an environment that forces the askpass script and hides the user's agent."""
        askpass_variables = {
            "SSH_ASKPASS": str(self._askpass),
            "SSH_ASKPASS_REQUIRE": "force",
            "DISPLAY": ":0",
        }
        inherited = {
            name: value for name, value in os.environ.items() if name not in ("SSH_AUTH_SOCK",)
        }
        return inherited | askpass_variables | {"HOME": self._home.name, "LC_ALL": "C.UTF-8"}
