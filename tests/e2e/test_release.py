"""Tests for installing, upgrading and rolling back the images that `make release` builds.

They cover each way in which container engines store images.
"""

import os
import re
import shutil
import subprocess
import sys
from tempfile import TemporaryDirectory

import pytest

from tests.e2e.lab.container import (
    BUILD_TIMEOUT_S,
    DATA_DIR,
    HARDENING_OPTIONS,
    ROOT,
    TEST_HOST_OPTIONS,
    BaseImage,
    find_missing_programs,
    podman,
)
from tests.e2e.lab.docker_host import DockerHost, get_docker_skip_reason
from tests.e2e.lab.network import Switch
from tests.e2e.lab.source import commit_version, copy_checkout
from tests.support.doc_commands import read_doc_commands
from thirdvote import __version__

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_800)]

VERSIONS = ("9.9.1", "9.9.2")
UPGRADE_AND_ROLLBACK = (*VERSIONS, VERSIONS[0])

TOOLS = ("dh", "dh_python3", "dpkg-buildpackage")


@pytest.fixture(scope="module")
def releases(real_nodes, tmp_path_factory):
    """A directory with the release files of each version, in a subdirectory named after it."""
    missing_tools = [tool for tool in TOOLS if shutil.which(tool) is None]
    if missing := [*find_missing_programs(), *missing_tools]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    directory = tmp_path_factory.mktemp("releases")
    copy_checkout(directory / "source")
    base = BaseImage(directory)
    try:
        for version in VERSIONS:
            build_release(directory / "source", version, base).rename(directory / version)
        yield directory
    finally:
        base.remove()
        # The images are large.
        shutil.rmtree(directory)


def build_release(source, version, base):
    commit_version(source, version)
    environment = os.environ | {"BUILD_OPTIONS": base.options}
    command = [sys.executable, "-m", "scripts.release.artifacts"]
    result = subprocess.run(
        command,
        cwd=source,
        env=environment,
        capture_output=True,
        text=True,
        timeout=BUILD_TIMEOUT_S,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return source / "dist"


def download_release(release, destination):
    """Copy a release's files next to earlier downloads, and to one for another architecture."""
    for architecture in ("amd64", "arm64"):
        (destination / f"thirdvote-{release.name}-{architecture}.oci.tar").touch()
    for path in (release / "compose.yaml", *release.glob("*.oci.tar")):
        shutil.copy(path, destination)


@pytest.mark.parametrize(
    ("suite", "has_containerd_store"),
    [
        pytest.param("bookworm", False, marks=pytest.mark.versions),
        ("trixie", False),
        ("trixie", True),
    ],
)
def test_docker_runs_most_recently_loaded_release(releases, tmp_path, suite, has_containerd_store):
    if reason := get_docker_skip_reason():
        pytest.skip(reason)
    switch = Switch()
    nas = DockerHost(switch, tmp_path / "nas", suite, has_containerd_store=has_containerd_store)
    try:
        nas.power_on()
        nas.start_server()
        nas.type("mkdir thirdvote && cd thirdvote")
        for step, version in enumerate(UPGRADE_AND_ROLLBACK):
            is_update = step > 0
            download_release(releases / version, nas.home / "thirdvote")
            for line in read_doc_commands("release-update" if is_update else "release"):
                nas.type(line.replace(__version__, version))

            enrolment_status = nas.type_when_started(
                "docker exec thirdvote thirdvote enroll status"
            )
            version_output = nas.run("docker", "exec", "thirdvote", "thirdvote", "--version")
            assert version_output.split()[-1] == version
            if is_update:
                assert "branch" in enrolment_status, "the token of the first version was lost"
            else:
                assert "branch" not in enrolment_status
                nas.type("docker exec thirdvote thirdvote enroll token branch --for 24h")
    finally:
        nas.end()
        switch.end()
        # The images are large.
        shutil.rmtree(tmp_path / "nas")


def test_podman_runs_most_recently_loaded_release(releases):
    """Like systemd with the file in packaging/podman, create a new container for each start."""
    unit = (ROOT / "packaging/podman/thirdvote.container").read_text(encoding="utf-8")
    image, *_ = re.findall("^Image=(.*)$", unit, re.MULTILINE)
    options = ["--replace", "--name=thirdvote", *HARDENING_OPTIONS, *TEST_HOST_OPTIONS]
    options.append(f"--volume=data:{DATA_DIR}")

    # Podman needs a short path.
    with TemporaryDirectory() as directory:
        store = ("--root", f"{directory}/images", "--runroot", f"{directory}/run")
        try:
            for version in UPGRADE_AND_ROLLBACK:
                (file,) = (releases / version).glob("*.oci.tar")
                podman(*store, "load", "--input", file, seconds=BUILD_TIMEOUT_S)
                result = podman(*store, "run", *options, image, "--version")
                assert result.stdout.split()[-1] == version
        finally:
            podman(*store, "rm", "--all", "--force", check=False)
