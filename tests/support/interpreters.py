"""Find the Python interpreters on this machine: pyenv's, the system's and downloaded ones."""

from __future__ import annotations

import os
import re
from functools import cache
from pathlib import Path

PYENV_DIRECTORY = Path(os.environ.get("PYENV_ROOT", "~/.pyenv")).expanduser() / "versions"
SYSTEM_DIRECTORY = Path("/usr/bin")
# `scripts/test-programs versions` installs the newest Python here.
DOWNLOAD_DIRECTORY = Path(__file__).parents[2] / "build" / "pythons"

# The oldest Python that the code for cluster nodes must run on.
OLDEST_PYTHON = (3, 6)


@cache
def find_interpreters():
    """Return the interpreters' paths by version, such as "3.11", oldest first."""
    paths = {}
    candidates = [
        *PYENV_DIRECTORY.glob("*/bin/python3"),
        *SYSTEM_DIRECTORY.glob("python3.*"),
        *DOWNLOAD_DIRECTORY.glob("*/bin/python3.*"),
    ]
    for path in candidates:
        if match := re.search(r"/(?:python)?(\d)\.(\d+)([^/]*/bin/python3)?$", str(path)):
            version = (int(match[1]), int(match[2]))
            paths.setdefault(version, path)
    return {
        ".".join(map(str, version)): paths[version]
        for version in sorted(paths)
        if version >= OLDEST_PYTHON
    }
