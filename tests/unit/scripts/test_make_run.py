"""Tests for `make run` in paths that need quoting, with a fake that prints its arguments."""

import shutil
import subprocess

import pytest

from tests.style.tree import ROOT

pytestmark = pytest.mark.slow


@pytest.fixture
def checkout(tmp_path):
    directory = tmp_path / "tom's box"
    for name, script in ((".venv/bin/thirdvote", 'printf "<%s>" "$@"'), ("scripts/setup", "")):
        (directory / name).parent.mkdir(parents=True)
        (directory / name).write_text(f"#!/bin/sh\n{script}\n", encoding="ascii")
        (directory / name).chmod(0o755)
    shutil.copy(ROOT / "Makefile", directory)
    return directory


def test_printed_export_line_works_in_a_shell(checkout):
    command = ["make", "run", "PORT=15403", "DATA=it's mine"]
    output = subprocess.check_output(command, cwd=checkout, text=True)
    assert "<serve><--data><it's mine><--listen><15403>" in output

    # Under `make test`, make also prints the directory, which is named after this test.
    (export_line,) = (line for line in output.splitlines() if line.startswith("  export "))
    print_script = 'printf "%s\\n" "$THIRDVOTE_DATA" "$THIRDVOTE_LISTEN" "$(command -v thirdvote)"'
    shell_output = subprocess.check_output(
        ["sh", "-c", f"{export_line}\n{print_script}"], text=True
    )
    assert shell_output.splitlines() == [
        f"{checkout}/it's mine",
        "15403",
        f"{checkout}/.venv/bin/thirdvote",
    ]
