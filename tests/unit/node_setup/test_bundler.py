"""Tests for the bundled program that a node downloads.

tests/e2e/test_pasted_script.py runs it on real nodes.
"""

import ast
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.interpreters import OLDEST_PYTHON, find_interpreters
from thirdvote.core.portable.bootstrap_command import TOKEN_ENV_VAR
from thirdvote.core.portable.join_url import Token
from thirdvote.node_setup import bundler, standalone
from thirdvote.node_setup.enrol.token_enrolment import ArbitratorUnreachableError
from thirdvote.node_setup.execution.host import SBIN_PATH
from thirdvote.node_setup.nodes import node_files

ZERO_TOKEN = Token(bytes(8), bytes(16), bytes(32))
URL = "https://10.0.0.9:5443/join"

# Names that are missing from the oldest Python, with the version that added them.
NEWER_NAMES = {
    **dict.fromkeys(("isascii", "fromisoformat", "nullcontext", "SSLCertVerificationError"), "3.7"),
    **dict.fromkeys(("cached_property", "prod", "dist"), "3.8"),
    **dict.fromkeys(("removeprefix", "removesuffix", "cache", "is_relative_to"), "3.9"),
    **dict.fromkeys(("pairwise", "bit_count"), "3.10"),
    **dict.fromkeys(("StrEnum", "UTC", "Self"), "3.11"),
}

# Keyword arguments that the oldest Python lacks, by function and argument name.
NEWER_ARGUMENTS = {
    ("run", "capture_output"): "3.7",
    ("run", "text"): "3.7",
    ("unlink", "missing_ok"): "3.8",
    ("zip", "strict"): "3.10",
}


def run_script(text, *arguments, python=sys.executable, **options):
    """Pipe a script into Python, as the join command does."""
    return subprocess.run(
        [python, "-", *arguments],
        input=text,
        capture_output=True,
        encoding="utf-8",
        check=False,
        **options,
    )


@pytest.fixture(scope="module")
def modules():
    """Return the bundled sources by module name."""
    namespace = {}
    # Run the script without its last step, which would start the setup.
    script = bundler.build_script(URL).replace("\n    start(", "\n    print(")
    exec(script, namespace)
    return namespace["MODULES"]


def test_every_line_runs_on_the_oldest_python(modules):
    violations = []
    for name, source in modules.items():
        lines = source.splitlines()
        try:
            tree = ast.parse(source, name, feature_version=OLDEST_PYTHON)
        except SyntaxError as error:
            violations.append(f"{name}: {error.msg}: {lines[error.lineno - 1].strip()}")
            continue
        violations += [
            f"{name}: {used} needs Python {version}: {lines[node.lineno - 1].strip()}"
            for node in ast.walk(tree)
            for used, version in find_newer_features(node)
        ]

    assert not violations, "\n".join(violations)


def find_newer_features(node):
    """Yield each feature of an AST node that the oldest Python lacks, with its version."""
    match node:
        case ast.Attribute(attr=name) | ast.alias(name=name) if name in NEWER_NAMES:
            yield name, NEWER_NAMES[name]
        case ast.Call(
            func=ast.Attribute(attr=function) | ast.Name(id=function), keywords=[*keywords]
        ):
            used = [(function, keyword.arg) for keyword in keywords]
            yield from (
                (f"{function}({argument}=)", NEWER_ARGUMENTS[function, argument])
                for function, argument in used
                if (function, argument) in NEWER_ARGUMENTS
            )


@pytest.mark.slow
@pytest.mark.parametrize("version", find_interpreters())
def test_program_starts_on_every_python(version):
    """`--help` imports all modules. Some old Pythons write only ASCII without a locale."""
    result = run_script(
        bundler.build_script(URL),
        "--help",
        python=find_interpreters()[version],
        env={"LC_ALL": "C"},
    )

    assert result.returncode == 0
    assert result.stderr == ""
    assert "--dry-run" in result.stdout


@pytest.mark.slow
@pytest.mark.parametrize("version", find_interpreters())
def test_program_includes_node_files(version, tmp_path):
    print_files = (
        "from thirdvote.node_setup.nodes.node_files import ALL_FILES; "
        "print([file.content for file in ALL_FILES])"
    )
    run_main = "sys.exit(standalone.main(url, sys.argv[1:]))"
    program = bundler.build_script(URL).replace(run_main, print_files, 1)

    result = run_script(
        program, python=find_interpreters()[version], env={"LC_ALL": "C"}, cwd=tmp_path
    )

    assert result.stderr == ""
    assert ast.literal_eval(result.stdout) == [file.content for file in node_files.ALL_FILES]


@pytest.mark.slow
@pytest.mark.parametrize("version", find_interpreters())
def test_program_encodes_timeouts_on_every_python(version):
    print_timeouts = (
        "from thirdvote.core.portable.reported_timeouts import ReportedName, ReportedTimeouts; "
        "print(ReportedTimeouts(1, 2, 3, has_ha=False, names=(ReportedName(1, 'n1'),)).to_json())"
    )
    run_main = "sys.exit(standalone.main(url, sys.argv[1:]))"
    program = bundler.build_script(URL).replace(run_main, print_timeouts, 1)

    result = run_script(program, python=find_interpreters()[version], env={"LC_ALL": "C"})

    assert ast.literal_eval(result.stdout) == {
        "token": 1,
        "timeout": 2,
        "sync_timeout": 3,
        "wait_for_all": False,
        "has_ha": False,
        "names": [{"node": 1, "name": "n1"}],
    }


@pytest.mark.slow
def test_program_starts_in_root_with_a_cache_prefix(tmp_path):
    variables = {"PYTHONPYCACHEPREFIX": str(tmp_path)}

    result = run_script(bundler.build_script(URL), "--help", env=variables, cwd="/")

    assert result.stderr == ""
    assert result.returncode == 0


def test_unwritable_output_is_not_an_error():
    """This happens with `| head` or on a full disk."""
    command = [sys.executable, "-", "--help"]
    with Path("/dev/full").open("wb") as full_device:
        result = subprocess.run(
            command,
            input=bundler.build_script(URL).encode(),
            stdout=full_device,
            stderr=subprocess.PIPE,
            check=False,
        )

    assert result.returncode == 0
    assert result.stderr == b""


@pytest.mark.slow
def test_truncated_download_runs_nothing():
    script = bundler.build_script(URL)
    between_modules = script.index("\n    MODULES[", len(script) // 2)
    cut_positions = {
        "in the last call": len(script) - 2,
        "before the URL": len(script) - 10 - len(URL),
        "before finally": script.rindex("finally"),
        "between modules": between_modules,
        "inside a module": script.index("return", between_modules),
        "after 2,000 characters": 2_000,
        "after 200 characters": 200,
        "after 3 characters": 3,
    }

    for description, position in cut_positions.items():
        result = run_script(script[:position])

        # Python must reject the script before any of it runs, so no other error may appear.
        stderr = result.stderr.lower().replace("syntaxerror:", "").replace("indentationerror:", "")
        assert "error:" not in stderr, description
        assert result.returncode == 1, description
        assert result.stdout == "", description


@pytest.mark.slow
class TestHostWithoutCorosync:
    @pytest.fixture
    def environment(self, tmp_path):
        """An environment whose PATH contains none of Corosync's programs."""
        for name in ("sh", "cat"):
            (tmp_path / name).symlink_to(shutil.which(name))
        return {"PATH": str(tmp_path)}

    def test_join_is_refused(self, environment):
        script = bundler.build_script(URL).replace(SBIN_PATH, environment["PATH"])

        result = run_script(script, "--yes", env=environment | {TOKEN_ENV_VAR: ZERO_TOKEN.text})

        assert result.returncode == 1
        assert "this host does not seem to be a cluster node" in result.stderr
        assert "pvecm qdevice setup" not in result.stderr  # That is the hint without Python.

    def test_script_without_token_cannot_join(self, environment):
        result = run_script(bundler.build_script(URL), env=environment)

        assert "there is no token, so this command cannot connect" in result.stderr

    def test_unknown_option_points_to_help(self, environment):
        result = run_script(bundler.build_script(URL), "--soon", env=environment)

        assert result.returncode == 2
        assert "` --help` at its very end" in result.stderr

    def test_invalid_timeout_is_rejected(self, environment):
        result = run_script(bundler.build_script(URL), "--timeout", "soon", env=environment)

        expected = "--timeout is 'soon', which is neither a number of ms nor 'default'"
        assert expected in result.stderr


def test_script_starts_with_its_url():
    script = bundler.build_script(URL)

    assert "start('https://10.0.0.9:5443/join')" in script


def test_program_is_readable_source(modules):
    assert all(len(line) <= 160 for line in bundler.build_script(URL).splitlines())
    assert "which removes the quorum device" in modules["thirdvote.node_setup.tasks.remove"]
    assert "# `--timeout default` selects" in modules["thirdvote.node_setup.tasks.join_common"]


def test_unreachable_arbitrator_shows_alternatives(monkeypatch, capsys):
    def run_unreachable(url, token, arguments):
        raise ArbitratorUnreachableError(
            "192.0.2.20:5443 cannot be reached (no answer)", "is port 5443 open from here?"
        )

    monkeypatch.setattr(standalone, "_run", run_unreachable)

    exit_code = standalone.main(URL, [])

    assert exit_code == 1
    assert "other ways to connect: `pvecm qdevice setup`" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("version", find_interpreters())
@pytest.mark.parametrize("url", [URL, ""], ids=["pasted", "installed"])
def test_program_builds_the_same_command(version, url):
    """Otherwise, `tune` would replace the command whenever it is started in another way."""
    print_command = (
        "from thirdvote.node_setup.nodes.node_files import CLUSTER_COMMAND; "
        "sys.stdout.buffer.write(CLUSTER_COMMAND.content)"
    )
    # The copy comes from the embedded preamble, which this leaves alone.
    run_main = "sys.exit(standalone.main(url, sys.argv[1:]))"
    program = bundler.build_script(url).replace(run_main, print_command, 1)

    result = run_script(program, python=find_interpreters()[version], env={"LC_ALL": "C"})

    assert result.stderr == ""
    assert result.stdout.splitlines() == bundler.build_command().decode().splitlines()


@pytest.mark.slow
def test_command_imports_only_the_standard_library(tmp_path):
    for name in ("argparse", "sitecustomize", "thirdvote"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('imported')")
    command = tmp_path / "thirdvote-cluster"
    command.write_bytes(bundler.build_command())
    command.chmod(0o755)
    variables = {"PYTHONPATH": str(tmp_path), "PYTHONHOME": str(tmp_path)}

    output = subprocess.check_output([command], env=variables, cwd=tmp_path, text=True)

    assert output == standalone.COMMAND_HELP
