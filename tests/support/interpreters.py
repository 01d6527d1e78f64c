"""Find the Python interpreters on this machine: pyenv's and the system's."""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path

PYENV_DIRECTORY = Path.home() / ".pyenv" / "versions"
SYSTEM_DIRECTORY = Path("/usr/bin")

# The oldest Python that the code for cluster nodes must run on.
OLDEST_PYTHON = (3, 6)


@cache
def find_interpreters():
    """Return the interpreters' paths by version, such as "3.11", oldest first."""
    paths = {}
    for path in [*PYENV_DIRECTORY.glob("*/bin/python3"), *SYSTEM_DIRECTORY.glob("python3.*")]:
        if match := re.search(r"/(?:python)?(\d)\.(\d+)([^/]*/bin/python3)?$", str(path)):
            version = (int(match[1]), int(match[2]))
            paths.setdefault(version, path)
    return {
        ".".join(map(str, version)): paths[version]
        for version in sorted(paths)
        if version >= OLDEST_PYTHON
    }
