"""The dashboard's readiness check, compared with the time in which a new leader is elected."""

from starlette.testclient import TestClient

from tests.support.servers.dashboard import create_dashboard
from thirdvote.core.settings.etcd_url import DEFAULT_HOLD_S
from thirdvote.dashboard.poller import STATUS_INTERVAL_S
from thirdvote.dashboard.web.app import make_app
from thirdvote.extras.group.election import lease_ttl_s


def test_hung_arbitrator_is_not_ready(tmp_path):
    """Another arbitrator can become leader before the status request times out."""
    dashboard = create_dashboard(tmp_path)
    client = TestClient(make_app(dashboard.context))

    # The last status arrived at time 0.
    dashboard.context.live_state.now = lambda: STATUS_INTERVAL_S
    assert client.get("/readyz").status_code == 200
    assert client.get("/api/v1/status").status_code == 200

    takeover_s = lease_ttl_s(DEFAULT_HOLD_S) + DEFAULT_HOLD_S
    dashboard.context.live_state.now = lambda: takeover_s
    assert client.get("/readyz").status_code == 503
    assert client.get("/api/v1/status").status_code == 503
    page = client.get("/").text
    assert "The arbitrator is not responding" in page
    assert "It last responded at <time" in page
