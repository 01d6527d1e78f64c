"""Locate shared libraries on this machine."""

import subprocess
import sys
from pathlib import Path


def find_shared_library(library):
    """Return the path from which the dynamic linker loads a library."""
    code = f"import ctypes; ctypes.CDLL('{library}'); print(open('/proc/self/maps').read())"
    maps = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True
    ).stdout
    return Path(next(line.split()[-1] for line in maps.splitlines() if f"/{library}" in line))
