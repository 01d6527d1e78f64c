"""Submit the dashboard's forms as an administrator who has logged in."""

import re

from starlette.testclient import TestClient

from tests.support.servers.dashboard import create_dashboard, log_in
from thirdvote.dashboard.notify.targets.parsing import load_targets
from thirdvote.dashboard.web.app import make_app

SMTP_USER = "arbitrator@example.org"
SMTP_PASSWORD = "p#a%41 @&+"


class AdminBrowser:
    """A browser that is logged in to a dashboard."""

    def __init__(self, directory, **settings):
        self.dashboard = create_dashboard(directory, **settings)
        self.app = make_app(self.dashboard.context)
        self.browser = TestClient(self.app, headers={"Accept": "text/html"})
        self.csrf = log_in(self.browser, self.dashboard)

    def submit(self, form, **fields):
        return self.browser.post("/settings", data={"csrf": self.csrf, "form": form, **fields})

    def add_email(self, smtp, **overrides):
        fields = {
            "server": "127.0.0.1",
            "port": str(smtp.port),
            "encryption": "none",
            "user": SMTP_USER,
            "password": SMTP_PASSWORD,
            "recipients": "admin+pve@example.org",
        }
        return self.submit("email", **fields | overrides)

    def remove_first_target(self):
        page = self.browser.get("/settings").text
        return self.submit("remove-target", target=re.search('"target" value="(.+?)"', page)[1])

    def target_urls(self):
        return [target.url for target in load_targets(self.dashboard.context.settings)]
