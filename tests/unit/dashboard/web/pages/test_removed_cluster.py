"""Tests for the pages of a cluster that was removed from the list."""

from starlette.testclient import TestClient

from tests.support.servers.dashboard import NOW, FakeHistoryStore, create_dashboard
from thirdvote.api.shapes import Event, Level
from thirdvote.dashboard.web.app import make_app


def test_history_of_removed_cluster_is_its_event_log(tmp_path):
    event = Event(id=1, time=NOW, level=Level.INFO, event="removed", text="gone", cluster="shed")
    history = FakeHistoryStore(known=[event])
    browser = TestClient(make_app(create_dashboard(tmp_path, history=history).context))

    page = browser.get("/history?cluster=shed")
    assert page.status_code == 200
    assert "gone" in page.text.lower()
    assert browser.get("/history?cluster=typo").status_code == 404
