"""Tests for installing from the wheel (pip, pipx, uv) or git, and for reproducible builds."""

import hashlib
import json
import os
import subprocess
from urllib.request import urlopen

import pytest

from tests.e2e.lab.debian import ROOT
from tests.e2e.lab.joining import joining_lab
from tests.e2e.lab.source import copy_checkout
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S, ArbitratorProcess
from tests.support.servers.demo import FIRST_SUGGESTION, PRINT_DEMO_PAGE_SCRIPT
from thirdvote import __version__

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

TOOLS = ROOT / "build" / "dist-venv" / "bin"

# In these scripts, $1 is the target directory, $2 the package, and $3 the directory of the tools.
INSTALLERS = {
    "pipx": 'PIPX_HOME="$1/pipx" PIPX_BIN_DIR="$1/bin" "$3/pipx" install "$2"',
    "pip": 'python3 -m venv --system-site-packages "$1" && "$1/bin/pip" install -q "$2"',
    "uv": 'UV_TOOL_DIR="$1/uv" UV_TOOL_BIN_DIR="$1/bin" "$3/uv" tool install "$2"',
    "git": 'python3 -m venv "$1" && "$1/bin/pip" install -q "$2"',
}


@pytest.fixture(scope="module")
def wheel():
    result = subprocess.run(
        [ROOT / "scripts/release/dist"], capture_output=True, text=True, check=False, timeout=600
    )
    assert result.returncode == 0, result.stderr
    return ROOT / next(name for name in result.stdout.split() if name.endswith(".whl"))


@pytest.fixture(scope="module")
def git_url(tmp_path_factory):
    repository = tmp_path_factory.mktemp("repository")
    copy_checkout(repository)
    return f"git+{repository.as_uri()}"


@pytest.fixture(scope="module", params=INSTALLERS)
def program(wheel, request, tmp_path_factory):
    """The `thirdvote` executable, as installed from the wheel or from a git URL."""
    directory = tmp_path_factory.mktemp(request.param)
    source = request.getfixturevalue("git_url") if request.param == "git" else wheel
    command = ["sh", "-c", INSTALLERS[request.param], "sh", directory, source, TOOLS]
    # The tests import only a part of the libraries, so compiling all of them would waste time.
    environment = os.environ | {"PIP_COMPILE": "false"}
    installed = subprocess.run(
        command, capture_output=True, text=True, check=False, env=environment, timeout=600
    )
    assert installed.returncode == 0, installed.stdout + installed.stderr
    return directory / "bin" / "thirdvote"


@pytest.mark.parametrize(
    ("arguments", "expected_text"),
    [
        (["--version"], f"thirdvote {__version__}\n"),
        (["ca", "--help"], "Usage: thirdvote"),
        (["config"], "default"),
    ],
    ids=["version", "help", "config"],
)
def test_installed_command_runs(program, arguments, expected_text):
    result = subprocess.run(
        [program, *arguments], capture_output=True, text=True, check=False, timeout=60
    )

    assert result.returncode == 0, result.stderr
    assert expected_text in result.stdout


def test_dashboard_runs_outside_the_checkout(program, tmp_path, monkeypatch):
    """The dashboard is a child process, and needs the packaged templates, styles and manual."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONPATH", raising=False)
    address = f"127.0.0.1:{free_port()}"
    arbitrator = ArbitratorProcess(tmp_path, "--dashboard", address, "--dashboard-access", "open")
    serve_arguments = arbitrator.command[arbitrator.command.index("serve") :]
    arbitrator.command = [program, *serve_arguments]

    arbitrator.start()
    try:
        arbitrator.wait_for_log(address)
        for path in ("/", "/static/page.css", "/help/", "/help/CHANGELOG"):
            with urlopen(f"http://{address}{path}", timeout=WAIT_TIMEOUT_S) as response:
                assert response.read()
        with urlopen(f"http://{address}/help/search?q=pasword", timeout=WAIT_TIMEOUT_S) as response:
            assert b"<mark>password</mark>" in response.read()
    finally:
        status = arbitrator.stop()
    assert status == 0, arbitrator.log()


@pytest.mark.parametrize("program", ["pipx"], indirect=True)
def test_demo_runs_outside_the_checkout(program, tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    command = ["python3", "-c", PRINT_DEMO_PAGE_SCRIPT, program]
    assert FIRST_SUGGESTION in subprocess.check_output(command, cwd=tmp_path, text=True)


@pytest.mark.parametrize("program", ["pipx", "git"], indirect=True)
def test_installed_arbitrator_provides_third_vote(program, real_nodes, tmp_path):
    """pip and uv unpack the same wheel as pipx."""
    with joining_lab(tmp_path, suite="bookworm") as lab:
        lab.arbitrator.stop_server()
        lab.arbitrator.program = (str(program),)
        lab.arbitrator.start_server()
        window = json.loads(lab.arbitrator.thirdvote("enroll", "open", "--json"))

        lab.nodes[0].run("bash", "-c", f"{window['join_command']} --yes")

        assert [node.quorum.total_votes for node in lab.nodes] == [3, 3]


def build_in_clone(directory, umask):
    """Build the packages in a new clone, and return their SHA-256 sums."""
    script = (
        f'umask "$1" && git clone -q "{ROOT}" "$2" && cd "$2" && '
        f'"{TOOLS}/hatchling" build -d dist && scripts/release/deb'
    )
    command = ["sh", "-c", script, "sh", umask, directory]
    environment = os.environ | {"SOURCE_DATE_EPOCH": "1700000000"}
    result = subprocess.run(
        command, capture_output=True, text=True, check=False, env=environment, timeout=600
    )
    assert result.returncode == 0, result.stderr
    packages = sorted((directory / "dist").iterdir())
    return [hashlib.sha256(package.read_bytes()).hexdigest() for package in packages]


def test_builds_are_reproducible(wheel, tmp_path):
    """Two checkouts of one commit give identical files, whatever their path and umask."""
    first_sums = build_in_clone(tmp_path / "one", umask="022")
    second_sums = build_in_clone(tmp_path / "a longer path", umask="077")

    assert first_sums == second_sums
    # The wheel, the source archive and the Debian package.
    assert len(first_sums) == 3
