"""Unpack recorded data and the sources of earlier releases."""

import subprocess


def unpack(archive: bytes, directory):
    """Unpack a .tar.gz file. `tarfile` has no extraction filters in the Python of Debian 12."""
    directory.mkdir(exist_ok=True)
    subprocess.run(["tar", "--no-same-owner", "-xz", "-C", directory], input=archive, check=True)
