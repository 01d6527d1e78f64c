"""Give the tests the same environment on every machine."""

import locale
import os
import time

from thirdvote.common.system import deployment

FIXED_VARIABLES = {
    "LANG": "C.UTF-8",
    "TERM": "xterm",
    # This means UTC, whatever /etc/localtime says. thirdvote would take "UTC" for the owner's
    # choice, which overrides the time zone of the last login.
    "TZ": "",
}

REMOVED_VARIABLES = (
    "LANGUAGE",
    # Without these, a test's own terminal decides. Other output has 80 columns, and no colour.
    "COLUMNS",
    "LINES",
    "NO_COLOR",
    "FORCE_COLOR",
    # Advice depends on the kind of container, in which pytest itself may run.
    deployment.CONTAINER_ENV_VAR,
    "KUBERNETES_SERVICE_HOST",
    "SUPERVISOR_TOKEN",
)

# `make run` asks developers to export THIRDVOTE_ variables. If the tests inherited them, their
# commands would modify the developer's running arbitrator.
REMOVED_PREFIXES = ("LC_", "THIRDVOTE_")


def isolate_from_machine():
    """Reset the umask, time zone, language and terminal of this process and its children."""
    # The arbitrator reports files that a group may change, including those that a test has made.
    os.umask(0o022)

    prefixed = [name for name in os.environ if name.startswith(REMOVED_PREFIXES)]
    for name in (*REMOVED_VARIABLES, *prefixed):
        os.environ.pop(name, None)
        # readline exports the terminal's size behind the back of `os.environ`.
        os.unsetenv(name)
    os.environ.update(FIXED_VARIABLES)
    time.tzset()
    locale.setlocale(locale.LC_CTYPE, "")

    # Only subprocesses still see this file.
    deployment.PODMAN_MARKER_FILE = "/nonexistent"
