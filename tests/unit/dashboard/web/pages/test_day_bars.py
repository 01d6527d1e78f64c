"""Tests for the column "Last 7 days" of the cluster list."""

from unittest.mock import AsyncMock

import pytest

from tests.support.samples.clusters import build_cluster, build_log_event
from tests.support.servers.dashboard import create_dashboard
from thirdvote.dashboard.web.pages import day_bars
from thirdvote.dashboard.web.pages.history import HistoryLoader
from thirdvote.dashboard.web.pages.lists import CLUSTERS_PER_PAGE


@pytest.mark.parametrize(("pause_factor", "updates"), [(0, 1), (10**6, 0)])
async def test_full_page_gets_bars_and_updates_pause(tmp_path, monkeypatch, pause_factor, updates):
    monkeypatch.setattr(day_bars, "WAIT_TIMEOUT_S", None)
    monkeypatch.setattr(day_bars, "PAUSE_FACTOR", pause_factor)
    clusters = (build_cluster(name=f"site{number}") for number in range(CLUSTERS_PER_PAGE))
    context = create_dashboard(tmp_path, *clusters).context
    views = list(context.live_state.clusters.values())
    histories = AsyncMock(wraps=HistoryLoader(context))
    bars = day_bars.DayBars(context, histories)

    for _ in range(2):
        assert [len(days) for days in (await bars.load(views)).values()] == [7] * len(views)
    assert histories.load.call_count == len(views)

    context.history.happened = [build_log_event(0.0, "started")]
    assert len(await bars.load(views)) == len(views)
    assert histories.load.call_count == (1 + updates) * len(views)
