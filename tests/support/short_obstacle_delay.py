"""Let a real arbitrator alert about a guest's obstacle after seconds, instead of 90 minutes."""

OBSTACLE_DELAY_S = 3.0

# This shortens the batch delay, and the delay of a recovery.
NOTIFY_OPTIONS = ("--notify-delay", "2s")

# Longer than these delays and a delivery together. Only waiting shows that no message comes.
QUIET_S = 10.0

_SITECUSTOMIZE_SCRIPT = f"""\
import sys

if any("thirdvote.dashboard" in argument for argument in sys.orig_argv):
    from thirdvote.dashboard.notify.alerting import rules

    rules.DELAYS_S[rules.GuestKind.OBSTACLE] = {OBSTACLE_DELAY_S}
"""


def write_short_delay(directory):
    """Write the module that shortens the delay, and return the wrapper command that loads it."""
    directory.mkdir()
    (directory / "sitecustomize.py").write_text(_SITECUSTOMIZE_SCRIPT)
    return "env", f"PYTHONPATH={directory}"
