"""Tests for what real nodes cause to be sent with the default notification settings."""

from contextlib import ExitStack

import pytest

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.stress.outages.home import Home
from tests.support.waiting import poll_until
from thirdvote.core.settings import NOTIFY_DELAY_S

pytestmark = pytest.mark.slow

SETTINGS = Settings(token_ms=QUICK_TOKEN_MS, timeout_ms=2_500)

# The mail is due within a minute. This allows for a busy machine, but not for `notify-delay`.
MAIL_TIMEOUT_S = NOTIFY_DELAY_S / 2


def test_crashed_node_is_reported_before_notify_delay(real_nodes, certificates, tmp_path):
    with ExitStack() as stack:
        homes = []

        def create_arbitrator(switch, folder):
            home = Home(switch, tmp_path / "home")
            homes.append(home)
            stack.callback(home.end)
            home.power_on()
            return ThirdvoteArbitrator(switch, folder, home.options)

        with running_cluster(SETTINGS, 2, create_arbitrator, tmp_path, certificates) as cluster:
            (home,) = homes
            cluster.cut_power(cluster.node(2))

            poll_until(
                lambda: any("node 2 is offline" in mail["subject"] for mail in home.mails()),
                "a mail reports the failed node",
                timeout_s=MAIL_TIMEOUT_S,
                interval_s=0.5,
            )
