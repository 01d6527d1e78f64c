"""Two releases of this checkout, for the tests of the released container image."""

import os
import shutil
import subprocess
import sys

import pytest

from scripts.release.image import HEALTH_CHECK
from tests.e2e.lab.container import BUILD_TIMEOUT_S, BaseImage, Image, find_missing_programs
from tests.e2e.lab.shared_build import build_once
from tests.e2e.lab.source import commit_version, copy_checkout

VERSION = "9.9.1"
NEXT_VERSION = "9.9.2"

DEBIAN_TOOLS = ("dh", "dh_python3", "dpkg-buildpackage")

# A second full build would take a minute, only to change the version number.
NEXT_CONTAINERFILE_TEXT = """\
FROM {image}
USER 0
RUN cd /opt/thirdvote/lib/python3*/site-packages/thirdvote \\
    && sed -i 's/{version}/{next_version}/' __init__.py && rm __pycache__/__init__.*
USER 5403:5403
{health_check}
"""


def ensure_releases(tmp_path_factory):
    """Return a directory with the files of each version, in a subdirectory named after it.

    `VERSION` is built as by `make release`. `NEXT_VERSION` has only an image and compose.yaml.
    """
    missing_tools = [tool for tool in DEBIAN_TOOLS if shutil.which(tool) is None]
    if missing := [*find_missing_programs(), *missing_tools]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    return build_once(tmp_path_factory, "releases", _build_releases)


def find_image_file(release):
    (file,) = release.glob("*.oci.tar")
    return file


def _build_releases(directory):
    source = directory / "source"
    copy_checkout(source)
    commit_version(source, VERSION)
    base = BaseImage(directory)
    try:
        _run_python(source, "-m", "scripts.release.artifacts", BUILD_OPTIONS=base.options)
        (source / "dist").rename(directory / VERSION)
        _build_next_image(source, directory / VERSION)
    finally:
        base.remove()
    (source / "dist").rename(directory / NEXT_VERSION)
    shutil.copy(directory / VERSION / "compose.yaml", directory / NEXT_VERSION)
    shutil.rmtree(source)


def _build_next_image(source, release):
    containerfile = source / "packaging/container/Containerfile"
    health_check = HEALTH_CHECK.search(containerfile.read_text(encoding="utf-8"))[0]
    image = Image(find_image_file(release))
    try:
        text = NEXT_CONTAINERFILE_TEXT.format(
            image=image.tag, version=VERSION, next_version=NEXT_VERSION, health_check=health_check
        )
        containerfile.write_text(text, encoding="utf-8")
        script = f"from scripts.release import image; image.build('{NEXT_VERSION}', '')"
        _run_python(
            source, "-c", script, BUILD_OPTIONS="--isolation=chroot", SOURCE_DATE_EPOCH="1700000000"
        )
    finally:
        image.remove()


def _run_python(source, *arguments, **variables):
    result = subprocess.run(
        [sys.executable, *arguments],
        cwd=source,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        timeout=BUILD_TIMEOUT_S,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
