"""A dashboard in the test's process whose actions reach a real arbitrator."""

from contextlib import contextmanager
from dataclasses import dataclass, replace

from starlette.testclient import TestClient

from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import ArbitratorProcess, arbitrator_process
from tests.support.servers.dashboard import DashboardHarness, create_dashboard
from thirdvote.dashboard.access.credentials import create_write_token
from thirdvote.dashboard.web.app import make_app


@dataclass
class ActionHarness:
    """A real arbitrator, its dashboard, and a client that has the write token."""

    arbitrator: ArbitratorProcess
    dashboard: DashboardHarness
    client: TestClient
    token: str

    @property
    def live_state(self):
        return self.dashboard.context.live_state

    def call_api(self, method, path, body=None, status=200):
        """Send an API request, check its status, and return the JSON body."""
        response = self.client.request(
            method, f"/api/v1{path}", json=body, headers={"Authorization": f"Bearer {self.token}"}
        )
        assert response.status_code == status, response.text
        return response.json()

    def last_log_message(self):
        return str(self.dashboard.events[-1]["text"])


@contextmanager
def run_action_harness(directory, enroll_ssh):
    """Start an arbitrator with enrolment over HTTPS, and a dashboard for it."""
    options = ["--enroll-ssh", enroll_ssh, "--enroll-https", f"127.0.0.1:{free_port()}"]
    with arbitrator_process(directory, *options) as arbitrator:
        arbitrator.wait_for_log("enrolment: https listens")
        dashboard = create_dashboard(arbitrator.data)
        dashboard.context = replace(
            dashboard.context,
            settings=replace(dashboard.context.settings, control=str(arbitrator.control_path)),
        )
        yield ActionHarness(
            arbitrator,
            dashboard,
            TestClient(make_app(dashboard.context)),
            create_write_token(arbitrator.data),
        )
