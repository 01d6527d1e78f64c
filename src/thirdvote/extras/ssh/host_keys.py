"""The host keys with which the SSH endpoint identifies itself to clients."""

from __future__ import annotations

from pathlib import Path

import asyncssh

from thirdvote.certificates import files
from thirdvote.common.system.deployment import format_host_command
from thirdvote.core.portable.quoting import format_command
from thirdvote.errors import UserError

# Relative to the data directory.
HOST_KEYS_DIRECTORY = "enroll"

# The algorithm for each key type, as ssh displays it. Clients prefer ED25519 since OpenSSH 8.5, and
# ECDSA before that or where FIPS is required.
HOST_KEY_ALGORITHMS = {"ED25519": "ssh-ed25519", "ECDSA": "ecdsa-sha2-nistp256"}

HOST_KEY_LABEL = "host key"


def load_host_keys(data_directory: Path) -> dict[str, asyncssh.SSHKey]:
    """Return the host keys by type, generating any that are missing.

    Raises:
        UserError: If a key file cannot be created or used.
    """
    directory = data_directory / HOST_KEYS_DIRECTORY
    files.ensure_private_directory(directory)
    with files.locked(directory):
        return {
            kind: _load_host_key(directory / f"ssh_host_{kind.lower()}_key", algorithm)
            for kind, algorithm in HOST_KEY_ALGORITHMS.items()
        }


def _load_host_key(path: Path, algorithm: str) -> asyncssh.SSHKey:
    if not files.exists(path):
        new_key = asyncssh.generate_private_key(algorithm)
        files.write(path, new_key.export_private_key(), files.KEY_MODE, HOST_KEY_LABEL)
    try:
        return asyncssh.import_private_key(files.read(path, HOST_KEY_LABEL))
    except asyncssh.KeyImportError:
        command = format_host_command(format_command("rm", path))
        raise UserError(
            f"{path} is not a private key",
            "restore it; or let the next start make a new one, "
            f"which nodes have to learn: {command}",
        ) from None
