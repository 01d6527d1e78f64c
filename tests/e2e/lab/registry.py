"""A real container registry on this host."""

import json
import socket
import subprocess
import time
from contextlib import contextmanager

from tests.support.ports import free_port

USER = "maintainer"
PASSWORD = "registry-token"
PASSWORD_HASH = "$2b$04$adI/JDuaOvPwJy43Raxi4.aK6gdp961RPc4UVNJAvXH/vTyP9Jr56"


@contextmanager
def registry(folder, needs_login=False):
    """Run a registry without TLS, and yield its address."""
    port = free_port()
    settings = {
        "version": 0.1,
        "storage": {"filesystem": {"rootdirectory": str(folder / "registry")}},
        "http": {"addr": f"127.0.0.1:{port}"},
    }
    if needs_login:
        (folder / "htpasswd").write_text(f"{USER}:{PASSWORD_HASH}\n", encoding="ascii")
        settings["auth"] = {"htpasswd": {"realm": "tests", "path": str(folder / "htpasswd")}}
    (folder / "registry.yml").write_text(json.dumps(settings), encoding="ascii")
    with subprocess.Popen(
        ["docker-registry", "serve", folder / "registry.yml"], stderr=subprocess.DEVNULL
    ) as process:
        deadline = time.monotonic() + 30
        try:
            while socket.socket().connect_ex(("127.0.0.1", port)):
                assert time.monotonic() < deadline, "the registry does not start"
                time.sleep(0.1)
            yield f"127.0.0.1:{port}"
        finally:
            process.terminate()
