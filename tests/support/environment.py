"""Give the tests the same environment on every machine.

Only the variables that are named here pass through. Any other could change a result or, like
THIRDVOTE_DATA and GIT_DIR, point a test's commands at the developer's own data.
"""

import locale
import os
import time
from fnmatch import fnmatchcase
from pathlib import Path

from thirdvote.common.system import deployment

FIXED_VARIABLES = {
    "LANG": "C.UTF-8",
    "TERM": "xterm",
    # This means UTC, whatever /etc/localtime says. thirdvote would take "UTC" for the owner's
    # choice, which overrides the time zone of the last login.
    "TZ": "",
    "GIT_CONFIG_GLOBAL": str(Path(__file__).with_name("gitconfig")),
    "GIT_CONFIG_NOSYSTEM": "1",
    # The tests build the Debian package several times, and most of each build would be compression.
    "DPKG_DEB_COMPRESSOR_LEVEL": "0",
    "DEBIAN_FRONTEND": "noninteractive",
    # Other tests write gigabytes to the same disk, and one fsync of 3 s deposes a group's leader.
    # A killed etcd still keeps its data, because the lab's power cuts spare the page cache.
    "ETCD_UNSAFE_NO_FSYNC": "true",
}

# These say where programs and temporary files are, or control the tests and their tools.
INHERITED_PATTERNS = (
    *("PATH", "LD_LIBRARY_PATH", "PYTHONPATH", "PYENV_ROOT", "TMPDIR"),
    *("TEST_*", "HANG_S", "PYTEST_*", "COVERAGE_*", "MUTANT_UNDER_TEST"),
)

# Slow tests run pip and apt, which need the machine's mirrors, caches, proxies and CAs.
DOWNLOAD_PATTERNS = (
    *("HOME", "XDG_CONFIG_HOME", "XDG_CACHE_HOME", "VENV", "PYTHON", "PIP_*", "UV_*"),
    *("*_proxy", "*_PROXY", "SSL_CERT_*", "*_CA_BUNDLE"),
)


def isolate_from_machine(empty_home, *, may_download):
    """Reset the umask, variables and home directory of this process and its children."""
    # The arbitrator reports files that a group may change, including those that a test has made.
    os.umask(0o022)

    os.environ.setdefault("PYENV_ROOT", str(Path.home() / ".pyenv"))
    if may_download:
        _keep_variables(INHERITED_PATTERNS + DOWNLOAD_PATTERNS)
        _exempt_loopback_from_proxy()
    else:
        _keep_variables(INHERITED_PATTERNS)
        os.environ["HOME"] = empty_home
        # Prefer the system's programs, because a version manager's wrappers need the real home.
        os.environ["PATH"] = os.pathsep.join(["/usr/bin", *os.get_exec_path()])
    os.environ.update(FIXED_VARIABLES)
    time.tzset()
    locale.setlocale(locale.LC_CTYPE, "")

    # Only subprocesses still see this file.
    deployment.PODMAN_MARKER_FILE = "/nonexistent"


def _keep_variables(patterns):
    for name in list(os.environ):
        if not any(fnmatchcase(name, pattern) for pattern in patterns):
            del os.environ[name]
    # readline exports the terminal's size behind the back of `os.environ`.
    os.unsetenv("COLUMNS")
    os.unsetenv("LINES")


def _exempt_loopback_from_proxy():
    exempt = os.environ.get("no_proxy") or os.environ.get("NO_PROXY")
    has_proxy = any(name.lower().endswith("_proxy") for name in os.environ)
    # The wildcard works only by itself.
    if has_proxy and exempt != "*":
        hosts = ",".join(filter(None, (exempt, "localhost", "127.0.0.1", "::1")))
        os.environ.update(no_proxy=hosts, NO_PROXY=hosts)
