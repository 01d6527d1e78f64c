"""Tests for the arbitrator in a Kubernetes pod.

The helpers emulate what the kubelet does to the volume and the environment before each container
start. They follow its `SetVolumeOwnership` (pkg/volume) and `FromServices` (pkg/kubelet/envvars).
"""

import json
import os
import stat
import subprocess
import sys

import pytest
import yaml

from tests.style.tree import ROOT
from tests.support.rights import needs_other_users
from tests.support.servers.arbitrator_process import ArbitratorProcess
from thirdvote.certificates import worker_client
from thirdvote.core.settings.options import GLOBAL_OPTIONS_BY_NAME
from thirdvote.core.settings.sources import resolve
from thirdvote.errors import UserError

pytestmark = pytest.mark.slow

FS_GROUP = os.getegid()
# The user and group ID of the container image.
CONTAINER_UID = 5403

MANIFEST_YAML = (ROOT / "packaging/kubernetes/thirdvote.yaml").read_text(encoding="utf-8")
MANIFEST = {document["kind"]: document for document in yaml.safe_load_all(MANIFEST_YAML)}

# Services that a user may run in the same namespace.
OTHER_SERVICES = (
    "thirdvote-vote",
    "thirdvote-dashboard",
    "thirdvote-2",
    "thirdvote-enroll-ssh",
    "postgres",
)


def get_mode(path):
    return stat.S_IMODE(path.stat().st_mode)


def apply_fs_group(volume):
    """Hand the volume to the pod's `fsGroup`, as with `fsGroupChangePolicy: Always`."""
    for path in (volume, *volume.rglob("*")):
        os.chown(path, -1, FS_GROUP, follow_symlinks=False)
        if path.is_symlink():
            continue
        mode = get_mode(path) | 0o660
        if path.is_dir():
            mode |= stat.S_ISGID | 0o110
        path.chmod(mode)


def service_variables(name, ports):
    """Return the variables that a pod gets for a service. `ports` maps names to numbers."""
    prefix = name.upper().replace("-", "_")
    address = "10.96.0.17"
    first_port = next(iter(ports.values()))
    variables = {
        f"{prefix}_SERVICE_HOST": address,
        f"{prefix}_SERVICE_PORT": str(first_port),
        f"{prefix}_PORT": f"tcp://{address}:{first_port}",
    }
    for port_name, port in ports.items():
        variables[f"{prefix}_SERVICE_PORT_{port_name.upper().replace('-', '_')}"] = str(port)
        link = f"{prefix}_PORT_{port}_TCP"
        variables |= {
            link: f"tcp://{address}:{port}",
            f"{link}_PROTO": "tcp",
            f"{link}_PORT": str(port),
            f"{link}_ADDR": address,
        }
    return variables


def all_service_variables():
    """Return the variables for the manifest's service and others that may share its namespace."""
    service = MANIFEST["Service"]
    ports = {port["name"]: port["port"] for port in service["spec"]["ports"]}
    variables = service_variables(service["metadata"]["name"], ports)
    for name in OTHER_SERVICES:
        variables |= service_variables(name, {"vote": 5403, "page": 5480})
    return variables


@pytest.fixture
def _in_pod(monkeypatch):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")


@pytest.mark.usefixtures("_in_pod")
def test_pod_restarts_repeatedly_on_same_volume(tmp_path):
    arbitrator = ArbitratorProcess(tmp_path, "--tls", "on")
    arbitrator.environment |= all_service_variables()
    arbitrator.data.mkdir()
    for _ in range(3):
        apply_fs_group(arbitrator.data)
        arbitrator.notified.clear()

        arbitrator.start()

        secrets = [path for path in arbitrator.data.rglob("*") if path.suffix in (".key", ".db")]
        assert len(secrets) >= 3
        assert {get_mode(path) for path in secrets} == {0o600}
        assert get_mode(arbitrator.data) in (0o700, 0o755)
        assert get_mode(arbitrator.data / "pki") in (0o700, 0o755)
        assert not (arbitrator.data / "exposed").exists()
        assert arbitrator.stop() == 0


@needs_other_users
def test_doctor_accepts_root_owned_volume(tmp_path):
    volume = tmp_path / "data"
    worker_client.prepare_data(volume)
    (volume / "lock").touch(0o600)
    for path in volume.rglob("*"):
        os.chown(path, CONTAINER_UID, CONTAINER_UID)
    volume.chmod(0o2775)
    arguments = ["doctor", "--as", "arbitrator", "--json", "--data", str(volume)]

    result = subprocess.run(
        [sys.executable, "-m", "thirdvote", *arguments], capture_output=True, text=True, check=False
    )

    findings = json.loads(result.stdout)["findings"]
    assert [finding for finding in findings if finding["id"].startswith(("data-", "key-"))] == []


def resolve_settings(environ):
    return resolve(flags={}, environ=environ, file=None, default_data="/data").settings


def test_service_variables_do_not_collide_with_settings():
    variables = all_service_variables()
    setting_variables = {option.environment_name for option in GLOBAL_OPTIONS_BY_NAME.values()}

    assert setting_variables.isdisjoint(variables)
    assert resolve_settings(variables) == resolve_settings({})


def test_manually_set_port_variable_is_still_rejected():
    with pytest.raises(UserError, match="there is no setting for the variable 'THIRDVOTE_PORT'"):
        resolve_settings({"THIRDVOTE_PORT": "5404"})


def test_manifest_disables_service_links():
    pod_spec = MANIFEST["Deployment"]["spec"]["template"]["spec"]
    assert pod_spec["enableServiceLinks"] is False
