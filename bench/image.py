"""Run thirdvote from the container image's files, so that the figures are those of a release.

The image is built on the tests' stand-in for its base. Its programs share the host's network and
process IDs, like corosync-qnetd.
"""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.lab.container import BASE_IMAGE, ROOT, BaseImage

CONTAINERFILE = "packaging/container/Containerfile"
IMAGE_PYTHON = "/opt/thirdvote/bin/python3"

# Arguments: the image's root directory, and the directory for temporary files.
MOUNT_SCRIPT = """
set -e
mkdir -p "$1$2"
mount --bind "$2" "$1$2"
for directory in /dev /proc /sys; do
    mkdir -p "$1$directory"
    mount --rbind $directory "$1$directory"
done
exec chroot "$1" sh -c 'echo ready; exec cat'
"""

DESCRIBE_SCRIPT = """
import importlib.util, platform, ssl
uvloop = "uvloop" if importlib.util.find_spec("uvloop") else "no uvloop"
print(f"Python {platform.python_version()},", *ssl.OPENSSL_VERSION.split()[:2], end=f", {uvloop}")
"""

_python_command = [sys.executable]


def get_thirdvote_command() -> list[str]:
    """Return the command that runs the measured thirdvote."""
    return [*_python_command, "-m", "thirdvote"]


@contextmanager
def measuring_image() -> Iterator[str]:
    """Build the image, and measure it during the block. Yield a description of its software."""
    with tempfile.TemporaryDirectory(prefix="thirdvote-image-") as directory:
        root = _build_root(Path(directory))
        command = ["unshare", "--mount", "sh", "-c", MOUNT_SCRIPT, "sh", str(root)]
        command.append(tempfile.gettempdir())
        # This process keeps the mounts until its input is closed.
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
            assert holder.stdout is not None
            if not holder.stdout.readline():
                sys.exit("error: the image's files cannot be mounted: see above")
            nsenter = ["nsenter", f"--target={holder.pid}", "--mount", "--root", "--wd"]
            # With -I, PYTHONPATH cannot replace the image's code with the checkout's.
            _python_command[:] = [*nsenter, IMAGE_PYTHON, "-I"]
            try:
                yield _describe_software()
            finally:
                _python_command[:] = [sys.executable]


def _build_root(directory: Path) -> Path:
    root = directory / "root"
    base = BaseImage(directory)
    tag = f"{base.name}-bench"
    options = [*shlex.split(base.options), f"--tag={tag}", f"--output=type=local,dest={root}"]
    options.append(f"--file={CONTAINERFILE}")
    try:
        subprocess.run(
            ["buildah", "--log-level=error", "build", "--quiet", *options, "."],
            cwd=ROOT,
            check=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
        )
        subprocess.run(["buildah", "rmi", tag], check=True, stdout=subprocess.DEVNULL)
    finally:
        base.remove()
    # A container engine would provide this file.
    shutil.copy("/etc/hosts", root / "etc/hosts")
    return root


def _describe_software() -> str:
    software = subprocess.check_output([*_python_command, "-c", DESCRIBE_SCRIPT], text=True)
    return f"the image with its locked libraries, on a stand-in for `{BASE_IMAGE}`: {software}"
