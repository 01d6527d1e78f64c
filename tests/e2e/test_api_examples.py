"""Tests that run the HTTP API examples of docs/api.md as written."""

import asyncio
import os
import re
import shutil
import subprocess
import sys
from asyncio.subprocess import PIPE
from pathlib import Path

import pytest

from tests.style.tree import ROOT
from tests.support.doc_commands import read_marked_blocks
from tests.support.samples.clusters import build_cluster, build_node
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.dashboard import create_dashboard, serve_dashboard
from thirdvote.certificates import server_certificates
from thirdvote.dashboard.access.credentials import ensure_token

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        not (shutil.which("curl") and shutil.which("jq")),
        reason="needs curl and jq (apt-get install curl jq)",
    ),
]

DOCUMENTED_ADDRESS = "127.0.0.1:5480"


async def test_examples_print_the_documented_output(tmp_path):
    curl_example = read_first_code_block("console")
    python_example = read_first_code_block("python")
    healthy = build_cluster()
    without_node_2 = build_cluster(build_node(1, members=[1], ring="1.e"), name="attic")
    dashboard = create_dashboard(tmp_path, healthy, without_node_2, dashboard_access="token")

    async with serve_dashboard(dashboard) as port:
        address = f"127.0.0.1:{port}"
        environment = {**make_environment(tmp_path), "TOKEN": ensure_token(tmp_path)}

        commands, documented_output = split_console_block(curl_example)
        output = await asyncio.to_thread(
            run_bash, commands.replace(DOCUMENTED_ADDRESS, address), environment
        )
        assert output == documented_output

        program = python_example.replace(DOCUMENTED_ADDRESS, address)
        output_lines = await run_endless_python(program, environment, line_count=3)
        assert output_lines == [
            "attic odd may fail: 0\n",
            "office good may fail: 1\n",
            "look at attic: node 2 is offline; node 1 keeps running\n",
        ]


async def test_curl_example_works_with_tls(tmp_path):
    server_certificates.ensure(tmp_path)
    dashboard = create_dashboard(
        tmp_path, build_cluster(), dashboard_access="token", dashboard_tls="on"
    )

    async with serve_dashboard(dashboard) as port:
        example = (
            read_marked_blocks()["curl-with-tls"]
            .replace(DOCUMENTED_ADDRESS, f"127.0.0.1:{port}")
            .replace("/var/lib/thirdvote", str(tmp_path))
        )
        commands, documented_output = split_console_block(example)
        # Runs the command of `docker exec CONTAINER` on this host.
        fake_docker = 'docker() { shift 2; "$@"; }'
        script = f"cd {tmp_path}\n{fake_docker}\n{commands}"

        output = await asyncio.to_thread(run_bash, script, make_environment(tmp_path))

        assert output == documented_output


def make_environment(data):
    return {
        **os.environ,
        "THIRDVOTE_DATA": str(data),
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    }


def read_first_code_block(language):
    document = (ROOT / "docs" / "api.md").read_text(encoding="utf-8")
    return re.search(rf"^```{language}\n(.*?)^```$", document, re.MULTILINE | re.DOTALL)[1]


def split_console_block(block):
    """Return the commands, which follow a `$` prompt, and their output."""
    commands = "\n".join(re.findall(r"^\$ (.*)$", block, re.MULTILINE))
    output = re.sub(r"^\$ .*\n", "", block, flags=re.MULTILINE)
    return commands, output


async def run_endless_python(program, environment, line_count):
    """Return the first lines that a program prints, and kill it."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-", stdin=PIPE, stdout=PIPE, env=environment
    )
    process.stdin.write(program.encode())
    process.stdin.write_eof()
    try:
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            return [(await process.stdout.readline()).decode() for _ in range(line_count)]
    finally:
        process.kill()
        await process.wait()


def run_bash(script, environment):
    result = subprocess.run(
        ["bash", "-e"],
        input=script,
        env=environment,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert result.stderr == ""
    return result.stdout
