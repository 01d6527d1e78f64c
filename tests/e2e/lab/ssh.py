"""Sets up OpenSSH for root on a lab machine: a key, a server, and scripted password prompts."""

import subprocess
import time

from tests.e2e.lab.namespaces import COMMAND_TIMEOUT_S, POLL_INTERVAL_S, START_TIMEOUT_S

# Root's home directory on the machine, which keeps the tests out of the test host's /root.
HOME = "/run/home"

PROGRAMS = ("ssh", "scp", "ssh-copy-id", "ssh-keygen", "sshd")

# For SSH between nodes. The default, a post-quantum key exchange, is costly for each connection.
QUICK_KEY_EXCHANGE = "KexAlgorithms=curve25519-sha256"

# Logs each prompt, accepts unknown host keys, and answers anything else with the password.
ASKPASS_SCRIPT = """\
#!/bin/sh
echo "$1" >>'{prompts}'
case "$1" in
*yes/no*) echo yes ;;
*) cat '{password}' ;;
esac
"""


class SshUser:
    """Root on a running machine, with an SSH key. The setup lasts until the machine is off."""

    def __init__(self, machine):
        self.machine = machine
        self.folder = machine.folder / "ssh"
        self.folder.mkdir()
        # A log of the prompts that ssh has shown.
        self.prompts = self.folder / "prompts"
        self._password_file = self.folder / "password"
        self._askpass = self.folder / "askpass"
        script = ASKPASS_SCRIPT.format(prompts=self.prompts, password=self._password_file)
        self._askpass.write_text(script, encoding="utf-8")
        self._askpass.chmod(0o700)

        # OpenSSH takes the home directory from /etc/passwd, not from $HOME.
        passwd = self.folder / "passwd"
        self._shell(
            f"sed 's|:/root:|:{HOME}:|' /etc/passwd >'{passwd}' && "
            f"mount --bind '{passwd}' /etc/passwd"
        )
        self._shell(
            f"mkdir -p -m 700 {HOME}/.ssh && "
            f"ssh-keygen -q -t rsa -b 2048 -N '' -f {HOME}/.ssh/id_rsa"
        )

    def set_password(self, password):
        """Set the password with which future prompts are answered."""
        self._password_file.write_text(f"{password}\n", encoding="utf-8")

    def run(self, command):
        """Run a command as this user, and return the result, whatever its status."""
        return run_on(
            self.machine,
            command,
            SSH_ASKPASS=str(self._askpass),
            SSH_ASKPASS_REQUIRE="force",
            DISPLAY=":0",
            HOME=HOME,
        )

    def check_output(self, *command):
        """Run a command, assert that it succeeds, and return its standard output."""
        result = self.run(command)
        assert result.returncode == 0, (
            f"{' '.join(command)}: status {result.returncode}\n{result.stdout}{result.stderr}"
        )
        return result.stdout

    def public_key(self):
        return self.check_output("cat", f"{HOME}/.ssh/id_rsa.pub")

    def start_sshd_for(self, *users):
        """Start and return an sshd that accepts the keys of these users."""
        for user in users:
            self._shell(f"echo '{user.public_key().strip()}' >>{HOME}/.ssh/authorized_keys")
        host_key = self.folder / "host_key"
        self.check_output("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(host_key))
        self.check_output("mkdir", "-p", "/run/sshd")
        options = [
            f"HostKey={host_key}",
            QUICK_KEY_EXCHANGE,
            "UsePAM=no",
            "StrictModes=no",
            "PidFile=none",
            "Subsystem=sftp internal-sftp",
            f"AuthorizedKeysFile={HOME}/.ssh/authorized_keys",
        ]
        command = ["/usr/sbin/sshd", "-D", "-e", "-f", "/dev/null"]
        for option in options:
            command += ["-o", option]
        sshd = self.machine.start("sshd", *command)
        deadline = time.monotonic() + START_TIMEOUT_S
        while self.run(["ssh-keyscan", "-T", "2", "127.0.0.1"]).stdout == "":
            assert sshd.running, "sshd ended"
            assert time.monotonic() < deadline, "sshd does not answer"
            time.sleep(POLL_INTERVAL_S)
        return sshd

    def _shell(self, script):
        self.check_output("sh", "-c", script)


def run_on(machine, command, **environment):
    """Run a command on a machine, and return the `CompletedProcess`, whatever its status."""
    return subprocess.run(
        machine.command(*command),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        env={**machine.environment(), **environment},
        timeout=COMMAND_TIMEOUT_S,
        check=False,
    )
