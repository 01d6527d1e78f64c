"""Tests for installing, upgrading and rolling back the images that `make release` builds.

They cover each way in which container engines store images.
"""

import re
import shutil
from tempfile import TemporaryDirectory

import pytest

from tests.e2e.lab.container import (
    BUILD_TIMEOUT_S,
    DATA_DIR,
    HARDENING_OPTIONS,
    ROOT,
    TEST_HOST_OPTIONS,
    podman,
)
from tests.e2e.lab.docker_host import DockerHost, get_docker_skip_reason
from tests.e2e.lab.network import Switch
from tests.e2e.lab.releases import NEXT_VERSION, VERSION, ensure_releases, find_image_file
from tests.support.doc_commands import read_doc_commands
from thirdvote import __version__

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_800)]

UPGRADE_AND_ROLLBACK = (VERSION, NEXT_VERSION, VERSION)


@pytest.fixture(scope="module")
def releases(real_nodes, tmp_path_factory):
    return ensure_releases(tmp_path_factory)


def download_release(release, destination):
    """Copy a release's files next to earlier downloads, and to one for another architecture."""
    for architecture in ("amd64", "arm64"):
        (destination / f"thirdvote-{release.name}-{architecture}.oci.tar").touch()
    for path in (release / "compose.yaml", find_image_file(release)):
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


def test_image_becomes_healthy_under_docker_20_10(releases, tmp_path):
    """Run the release workflow's check. Docker's seccomp profile is older than the image's libc."""
    if reason := get_docker_skip_reason():
        pytest.skip(reason)
    switch = Switch()
    nas = DockerHost(switch, tmp_path / "nas", "bookworm")
    try:
        nas.power_on()
        nas.start_server()
        assert nas.run("docker", "version", "-f", "{{.Server.Version}}").startswith("20.10.")
        assert "seccomp" in nas.run("docker", "info", "-f", "{{.SecurityOptions}}")
        download_release(releases / VERSION, nas.home)
        shutil.copy(releases / VERSION / "SHA256SUMS", nas.home)
        shutil.copy(ROOT / "scripts/release/check-image", nas.home)

        assert "is healthy" in nas.type("~/check-image ~")
        assert nas.run("docker", "ps", "--all", "--quiet") == ""
    finally:
        nas.end()
        switch.end()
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
                file = find_image_file(releases / version)
                podman(*store, "load", "--input", file, seconds=BUILD_TIMEOUT_S)
                result = podman(*store, "run", *options, image, "--version")
                assert result.stdout.split()[-1] == version
        finally:
            podman(*store, "rm", "--all", "--force", check=False)
