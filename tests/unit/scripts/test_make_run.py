"""Tests for `make run` and `make demo`, in paths that need quoting."""

import os
import pty
import re
import shutil
import subprocess
import sys
from contextlib import contextmanager
from urllib.parse import urlsplit
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import pytest

from tests.style.tree import ROOT
from tests.support.ports import free_port

pytestmark = pytest.mark.slow


@pytest.fixture
def checkout(tmp_path_factory):
    """A checkout that uses this virtual environment, and does not set it up."""
    directory = tmp_path_factory.mktemp("make") / "tom's box"
    shutil.copytree(ROOT / "scripts", directory / "scripts")
    (directory / "scripts/setup").write_text("#!/bin/sh\n", encoding="ascii")
    (directory / ".venv").symlink_to(sys.prefix)
    shutil.copy(ROOT / "Makefile", directory)
    return directory


@contextmanager
def run_make(checkout, arguments, last_text, open_channel=pty.openpty):
    """Yield the output up to the line with `last_text`, and stop make afterwards."""
    reader, writer = open_channel()
    command = ["make", "VENV=.venv", *arguments]
    with (
        os.fdopen(reader, encoding="utf-8") as lines,
        subprocess.Popen(command, cwd=checkout, stdin=writer, stdout=writer) as make,
    ):
        os.close(writer)
        try:
            output = ""
            while last_text not in output:
                output += next(lines)
            yield output
        finally:
            make.terminate()


@pytest.mark.parametrize(("open_channel", "path"), [(pty.openpty, "/password"), (os.pipe, "/")])
def test_run_prints_one_link_and_a_working_export(checkout, open_channel, path):
    listen = f"127.0.0.1:{free_port()}"
    options = f"--dashboard 127.0.0.1:{free_port()} --enroll-ssh off --enroll-https off"
    arguments = ["run", f"PORT={listen}", "DATA=it's mine", f"ARGS={options}"]
    with run_make(checkout, arguments, "  export ", open_channel) as output:
        (link,) = re.findall(r"http://\S+", output)
        with build_opener(HTTPCookieProcessor, ProxyHandler({})).open(link) as page:
            assert urlsplit(page.url).path == path
        assert "make demo" in output

    export_line = output.splitlines()[-1]
    print_script = 'printf "%s\\n" "$THIRDVOTE_DATA" "$THIRDVOTE_LISTEN" "$(command -v thirdvote)"'
    shell_output = subprocess.check_output(
        ["sh", "-c", f"{export_line}\n{print_script}"], text=True
    )
    assert shell_output.splitlines() == [
        f"{checkout}/it's mine",
        listen,
        f"{checkout}/.venv/bin/thirdvote",
    ]


def test_demo_serves_the_dashboard_on_a_terminal(checkout):
    with run_make(checkout, ["demo"], "http://") as output:
        assert "the demo is running" in output


def test_demo_prints_its_scenes_in_a_script(checkout):
    command = ["make", "--no-print-directory", "VENV=.venv", "demo", "ARGS=--fast"]
    output = subprocess.check_output(command, cwd=checkout, text=True)
    assert "pve1 loses power" in output
    assert output.endswith(" demo --dashboard\n")
