"""Regenerates the screenshots for README.md and docs/dashboard.md.

Usage: python -m tests.e2e.lab.screenshots [DIRECTORY]
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Literal

from playwright.async_api import async_playwright

from tests.style.tree import ROOT
from tests.support.chromium import CHROMIUM
from tests.support.samples.clusters import BOOT_GUARD_TIMEOUTS
from tests.support.servers.dashboard import DASHBOARD_PASSWORD, set_password
from tests.support.servers.dashboard_with_samples import (
    ALERT_SETTINGS,
    make_sample_clusters,
    record_deliveries,
    run_sample_dashboard,
)
from thirdvote import __version__
from thirdvote.api.shapes import Guest, GuestCheck, NodeLinks
from thirdvote.common.system.formatting import format_iso
from thirdvote.dashboard.web import badge
from thirdvote.explain.rules.ok_to_stop import add_answers

PHONE_SIZE = (390, 780)
DESKTOP_SIZE = (1120, 654)

# An approximation of how Proxmox VE shows a datacenter's notes, with the badge in them.
NOTES_HTML = """\
<body style="margin: 0; padding: 14px 20px; font: 14px 'Liberation Sans', sans-serif">
<h1 style="font-size: 17px; border-bottom: 1px solid #ccc; padding-bottom: 6px; \
margin: 0 0 12px">Home cluster</h1>
<p>Third vote, on the NAS in the attic:</p><p style="margin: 0">{picture}</p>"""


@dataclass(frozen=True)
class Screenshot:
    """A page of the dashboard to capture."""

    name: str
    path: str
    size: tuple[int, int] = DESKTOP_SIZE
    color_scheme: Literal["light", "dark"] = "light"
    logs_in: bool = False
    # Whether to submit the page's first form, which requires a login.
    submits_form: bool = False


# This one has a dashboard of its own, or other clusters would object to the arbitrator's stop.
HEALTHY = Screenshot("healthy", "/clusters/office", (1200, 860), logs_in=True)
SCREENSHOTS = (
    Screenshot("overview", "/"),
    Screenshot("phone", "/clusters/shop-porto", PHONE_SIZE, color_scheme="dark"),
    Screenshot("cluster", "/clusters/branch-lyon", (1120, 860)),
    Screenshot("enrol", "/enrol", (1120, 700), logs_in=True, submits_form=True),
    Screenshot("settings", "/settings", (1120, 880), logs_in=True),
)


def _complete(cluster):
    """Add what the arbitrator knows about a settled cluster that the pasted command has set up."""
    settled = {"responsive": True, "membership_for_s": 3_600.0, "ring_for_s": 3_600.0}
    cluster = replace(
        cluster,
        nodes=tuple(
            replace(node, quorate=node.has_vote, tls=True, **settled) for node in cluster.nodes
        ),
        times=replace(BOOT_GUARD_TIMEOUTS, has_timer=True),
        links=tuple(NodeLinks(node=node.node, links=(0, 1)) for node in cluster.nodes),
        guest_check=GuestCheck.DONE,
        guests=tuple(Guest(vmid=vmid, kind="vm", state="ok") for vmid in range(100, 105)),
        # The history of office has nightly shutdowns.
        may_be_off=(2,) if cluster.name == "office" else (),
    )
    return add_answers(cluster, lambda wait_s: format_iso(time.time() + wait_s))


async def capture_all(directory):
    """Serve dashboards with sample data, and save their screenshots in `directory`."""
    clusters = list(map(_complete, make_sample_clusters(datetime.now(UTC))))
    await _capture(directory, [HEALTHY], [one for one in clusters if one.name == "office"])
    await _capture(directory, SCREENSHOTS, clusters)


async def _capture(directory, screenshots, clusters):
    with tempfile.TemporaryDirectory() as data_dir:
        async with (
            run_sample_dashboard(Path(data_dir), *clusters, **ALERT_SETTINGS) as (url, dashboard),
            async_playwright() as playwright,
        ):
            live_state = dashboard.context.live_state
            live_state.status = replace(live_state.status, version=__version__)
            set_password(dashboard)
            record_deliveries(dashboard)
            browser = await playwright.chromium.launch(
                executable_path=CHROMIUM, args=["--no-sandbox"]
            )
            for screenshot in screenshots:
                await _capture_page(browser, url, screenshot, directory / f"{screenshot.name}.png")
            await _capture_notes(browser, dashboard, directory / "notes.png")
            await browser.close()


async def _capture_page(browser, base_url, screenshot, file):
    width, height = screenshot.size
    context = await browser.new_context(
        viewport={"width": width, "height": height},
        color_scheme=screenshot.color_scheme,
        locale="en-GB",
        timezone_id="Europe/Lisbon",
    )
    page = await context.new_page()
    if screenshot.logs_in:
        await _log_in(page, base_url, screenshot.path)
    await page.goto(base_url + screenshot.path)
    if screenshot.submits_form:
        await page.locator("main form button.main").first.click()
        await page.wait_for_load_state()
    await page.locator("html[data-live]").wait_for()
    await page.screenshot(path=file)
    await context.close()


async def _capture_notes(browser, dashboard, file):
    page = await browser.new_page(viewport={"width": 560, "height": 150})
    now = datetime(2026, 11, 25, 14, 31, tzinfo=UTC).timestamp()
    svg = badge.draw_cluster(dashboard.context.live_state, "office", now)
    await page.set_content(NOTES_HTML.format(picture=svg))
    await page.screenshot(path=file)


async def _log_in(page, base_url, next_path):
    await page.goto(f"{base_url}/login?next={next_path}")
    await page.get_by_label("Password").fill(DASHBOARD_PASSWORD)
    await page.get_by_role("button", name="Log in").click()


if __name__ == "__main__":
    output_dir = Path(sys.argv[1]) if len(sys.argv) > 1 else ROOT / "docs" / "images"
    asyncio.run(capture_all(output_dir))
