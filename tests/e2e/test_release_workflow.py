"""The steps of the workflow's publish job, with builds for two architectures.

The builds, buildah and the registry are real, and `gh` is a fake. The images contain no programs,
so that both can be built without emulation.
"""

import base64
import json
import os
import shutil
import subprocess
import sys
import tarfile
from urllib.request import Request, urlopen

import pytest
import yaml

from scripts.release import image
from tests.e2e.lab.container import BUILD_TIMEOUT_S, ROOT
from tests.e2e.lab.registry import PASSWORD, USER, registry
from tests.e2e.lab.source import commit_version, copy_checkout
from tests.support.rights import CAN_MOUNT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_800)]

JOBS = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text(encoding="utf-8"))["jobs"]
PROGRAMS = ("buildah", "docker-registry", "dh", "dh_python3", "dpkg-buildpackage")

VERSION = "9.9.1"
REPOSITORY = "Some-Owner/ThirdVote"
PYPI_FILES = {f"thirdvote-{VERSION}-py3-none-any.whl", f"thirdvote-{VERSION}.tar.gz"}
RELEASE_FILES = {
    *PYPI_FILES,
    f"thirdvote-{VERSION}-amd64.cdx.json",
    f"thirdvote-{VERSION}-amd64.oci.tar",
    f"thirdvote-{VERSION}-arm64.cdx.json",
    f"thirdvote-{VERSION}-arm64.oci.tar",
    f"thirdvote-{VERSION}-home-assistant.tar.gz",
    f"thirdvote_{VERSION}_all.deb",
    "compose.yaml",
    "keep-vpn-for-vote.conf",
    "list-vpn-drop-ins",
    "report-shutdown.conf",
    "start-after-upgrade.conf",
    "stop-after-guests.conf",
    "thirdvote-report",
    "thirdvote-report.service",
    "thirdvote-report.timer",
    "thirdvote-shutdown.service",
    "thirdvote-start-after-upgrade",
    "thirdvote-take-over",
    "thirdvote-vpn@.service",
    "wait-for-sync.conf",
    "SHA256SUMS",
}

MANIFEST_TYPES = (
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
)

# Accepts only the expected command, and stores the release in $GITHUB_WORKSPACE/github.
FAKE_GH_SCRIPT = f"""#!/bin/sh
set -eu
[ "$GH_REPO $GH_TOKEN" = "{REPOSITORY} {PASSWORD}" ]
[ "$1 $2 $3 $4 $5 $6 $7" = "release create v{VERSION} --verify-tag \
--title v{VERSION} --notes-file" ]
mkdir -p "$GITHUB_WORKSPACE/github/files"
cp "$8" "$GITHUB_WORKSPACE/github/notes"
shift 8
cp "$@" "$GITHUB_WORKSPACE/github/files/"
"""


@pytest.fixture(scope="module")
def artifacts(tmp_path_factory):
    """Return a directory with the artifact of each build job."""
    if not CAN_MOUNT:
        pytest.skip("needs root with the right to mount")
    if missing := [program for program in PROGRAMS if shutil.which(program) is None]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    directory = tmp_path_factory.mktemp("workflow")
    source = directory / "source"
    copy_checkout(source)
    containerfile = source / "packaging/container/Containerfile"
    health_check = image.HEALTH_CHECK.search(containerfile.read_text(encoding="utf-8"))[0]
    containerfile.write_text(f"FROM scratch\nCOPY LICENSE /{image.SBOM_PATH}\n{health_check}\n")
    commit_version(source, VERSION)

    *_, upload_step = JOBS["build"]["steps"]
    upload = upload_step["with"]
    (directory / "artifacts").mkdir()
    for entry in JOBS["build"]["strategy"]["matrix"]["include"]:
        architecture = entry["architecture"]
        environment = os.environ | {
            "ARCHITECTURE": architecture,
            "BUILD_OPTIONS": "--isolation chroot",
        }
        command = [sys.executable, "-m", "scripts.release.artifacts"]
        subprocess.run(command, cwd=source, env=environment, timeout=BUILD_TIMEOUT_S, check=True)
        name = upload["name"].replace("${{ matrix.architecture }}", architecture)
        (source / upload["path"]).rename(directory / "artifacts" / name)
    shutil.rmtree(source)
    return directory / "artifacts"


class PublishJob:
    """Runs the job's steps in a workspace, against a local registry."""

    def __init__(self, workspace, artifacts, address):
        self.workspace = workspace
        self.address = address
        self.token = PASSWORD
        self.artifacts = shutil.copytree(artifacts, workspace / "artifacts")
        shutil.copytree(ROOT / "scripts", workspace / "scripts")
        (workspace / "bin").mkdir()
        (workspace / "bin/gh").write_text(FAKE_GH_SCRIPT, encoding="ascii")
        (workspace / "bin/gh").chmod(0o755)
        storage = (
            f'[storage]\ndriver = "vfs"\ngraphroot = "{workspace}/images"\n'
            f'runroot = "{workspace}/run"\n'
        )
        (workspace / "storage.conf").write_text(storage, encoding="utf-8")

    def run(self):
        """Raise CalledProcessError for the first step that fails."""
        for step in JOBS["publish"]["steps"]:
            action = step.get("uses", "").partition("@")[0]
            if action == "actions/download-artifact":
                for artifact in self.artifacts.glob(step["with"]["pattern"]):
                    shutil.copytree(artifact, self.workspace / step["with"]["path"] / artifact.name)
            elif action == "actions/upload-artifact":
                shutil.copytree(
                    self.workspace / step["with"]["path"], self.artifacts / step["with"]["name"]
                )
            # ci-setup would install packages on this machine.
            elif "run" in step and not step["run"].startswith("scripts/ci-setup"):
                self.run_step(step)

    def run_step(self, step):
        expressions = {
            "${{ github.actor }}": USER,
            "${{ github.repository }}": REPOSITORY,
            "${{ github.token }}": self.token,
        }
        environment = {
            name: expressions.get(value, value) for name, value in step.get("env", {}).items()
        }
        environment |= {
            "GITHUB_REF_NAME": f"v{VERSION}",
            "GITHUB_REPOSITORY": REPOSITORY,
            "GITHUB_WORKSPACE": str(self.workspace),
            "PATH": f"{self.workspace}/bin:{os.environ['PATH']}",
            "CONTAINERS_STORAGE_CONF": str(self.workspace / "storage.conf"),
            "OPTIONS": "--tls-verify=false",
            "REGISTRY": self.address,
            "REGISTRY_AUTH_FILE": str(self.workspace / "auth.json"),
        }
        if step["run"].startswith("scripts/release/publish"):
            assert ' "$REGISTRY/' in step["run"], "the test must not push to the real registry"
        # GitHub runs the steps of a container job with sh, not bash.
        command = ["sh", "-e", "-c", step["run"]]
        subprocess.run(command, cwd=self.workspace, env=environment, timeout=300, check=True)

    def fetch(self, path):
        """Return the JSON at this path of the registry's API."""
        credentials = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
        headers = {"Authorization": f"Basic {credentials}", "Accept": ", ".join(MANIFEST_TYPES)}
        with urlopen(Request(f"http://{self.address}/v2/{path}", headers=headers)) as response:
            return json.load(response)

    def assert_nothing_is_published(self):
        assert self.fetch("_catalog")["repositories"] == []
        assert not (self.workspace / "github").exists()


@pytest.fixture
def job(artifacts, tmp_path):
    with registry(tmp_path, needs_login=True) as address:
        yield PublishJob(tmp_path, artifacts, address)


def test_github_release_has_all_files_and_their_sums(job):
    job.run()

    files = job.workspace / "github/files"
    assert {path.name for path in files.iterdir()} == RELEASE_FILES
    command = ["sha256sum", "--check", "SHA256SUMS"]
    output = subprocess.run(command, cwd=files, capture_output=True, text=True, check=True).stdout
    expected_lines = [f"{name}: OK" for name in RELEASE_FILES - {"SHA256SUMS"}]
    assert sorted(output.splitlines()) == sorted(expected_lines)
    notes = (job.workspace / "github/notes").read_text(encoding="utf-8")
    assert notes.startswith("- It is newer.")


def test_image_has_the_layout_that_qnap_imports(artifacts):
    with tarfile.open(artifacts / f"build-amd64/thirdvote-{VERSION}-amd64.oci.tar") as archive:
        layer_id = json.load(archive.extractfile("repositories"))["thirdvote"]["latest"]
        (entry,) = json.load(archive.extractfile("manifest.json"))
        assert entry["Layers"] == [f"{layer_id}/layer.tar"]
        # This mode rejects a compressed layer.
        with tarfile.open(fileobj=archive.extractfile(entry["Layers"][0]), mode="r:") as layer:
            assert image.SBOM_PATH in layer.getnames()


def test_pypi_gets_only_wheel_and_source_archive(job):
    job.run()

    download_step = JOBS["pypi"]["steps"][0]
    artifact = job.artifacts / download_step["with"]["name"]
    assert {path.name for path in artifact.iterdir()} == PYPI_FILES


def test_registry_has_both_images_with_health_check(job):
    job.run()

    name = "some-owner/thirdvote"
    index = job.fetch(f"{name}/manifests/{VERSION}")
    assert job.fetch(f"{name}/manifests/latest") == index
    architectures = [entry["platform"]["architecture"] for entry in index["manifests"]]
    assert sorted(architectures) == ["amd64", "arm64"]
    for entry in index["manifests"]:
        manifest = job.fetch(f"{name}/manifests/{entry['digest']}")
        config = job.fetch(f"{name}/blobs/{manifest['config']['digest']}")
        assert config["config"]["Healthcheck"]["Test"] == ["CMD", "thirdvote", "doctor", "--quick"]
        # Podman ignores the health check of an image in OCI format.
        assert manifest["mediaType"] == "application/vnd.docker.distribution.manifest.v2+json"


def test_rejected_login_publishes_nothing(job):
    job.token = "expired"

    with pytest.raises(subprocess.CalledProcessError, match="scripts/release/publish"):
        job.run()
    job.assert_nothing_is_published()


def test_missing_architecture_publishes_nothing(job):
    shutil.rmtree(job.artifacts / "build-arm64")

    with pytest.raises(subprocess.CalledProcessError, match="scripts/release/merge-builds"):
        job.run()
    job.assert_nothing_is_published()


def test_corrupt_artifact_publishes_nothing(job, capfd):
    (job.artifacts / "build-amd64" / f"thirdvote_{VERSION}_all.deb").write_bytes(b"")

    with pytest.raises(subprocess.CalledProcessError):
        job.run()
    errors = capfd.readouterr().err
    assert "error: the build in builds/build-amd64 is incomplete or corrupt" in errors
    job.assert_nothing_is_published()


def test_builds_that_differ_publish_nothing(job, capfd):
    script = "echo >> compose.yaml && sha256sum compose.yaml thirdvote* > SHA256SUMS"
    subprocess.run(["sh", "-c", script], cwd=job.artifacts / "build-arm64", check=True)

    with pytest.raises(subprocess.CalledProcessError):
        job.run()
    assert "error: these files differ between the builds: compose.yaml\n" in capfd.readouterr().err
    job.assert_nothing_is_published()


def test_publish_ignores_an_earlier_release(job):
    """`make release` leaves the files of earlier versions in dist/."""
    directory = job.artifacts / "build-amd64"
    (directory / "thirdvote-1.0.0-py3-none-any.whl").touch()
    (directory / "thirdvote-1.0.0-amd64.oci.tar").touch()

    login = {"REGISTRY_USER": USER, "REGISTRY_PASSWORD": PASSWORD}
    job.run_step(
        {"run": f'scripts/release/publish "$REGISTRY/thirdvote" {directory}', "env": login}
    )

    assert set(job.fetch("thirdvote/tags/list")["tags"]) == {VERSION, "latest"}
