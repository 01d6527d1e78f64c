"""Checks that the tests of the Debian package and of the Docker image share."""

import hashlib
import json
import re

from tests.e2e.lab.joining import CLUSTER_NAME

CURL = ("curl", "--fail", "--silent", "--show-error", "--insecure", "--noproxy", "*")

PASSWORD = "an old password"

# Each lab machine has its own /root.
COOKIE_FILE = "/root/cookies"

# These files in the data directory must never change in an update.
HASH_FILES_SCRIPT = """
cd /var/lib/thirdvote
sha256sum pki/ca.crt pki/ca.key pki/server.crt pki/server.key enroll/ssh_host_*_key dashboard/notify
"""

# Prints the hash of each installed module, and what is left of modules that no longer exist.
LIST_MODULES_SCRIPT = """
import hashlib, importlib.util, json, pathlib
package = pathlib.Path(importlib.util.find_spec("thirdvote").origin).parent
modules = {
    str(path.relative_to(package)): hashlib.sha256(path.read_bytes()).hexdigest()
    for path in package.rglob("*.py")
}
leftovers = [
    str(path)
    for path in package.rglob("*")
    if (path.is_dir() and not any(path.iterdir()))
    or (path.suffix == ".pyc" and not pathlib.Path(importlib.util.source_from_cache(path)).exists())
]
print(json.dumps([modules, leftovers]))
"""

# Later releases may add fields to a timeout report.
TIMEOUT_FIELDS = ("token_ms", "timeout_ms", "sync_timeout_ms", "told_on", "outdated")


def check_help_search(host, dashboard_url):
    """Search the manual with a misspelt word."""
    page = host.run(*CURL, f"{dashboard_url}/help/search?q=backpu+restore")
    _, _, results = page.partition('class="results"')
    assert 'href="/help/backup' in results, page


class Installation:
    """An installed arbitrator, whose data must survive updates and rollbacks.

    The lab's cluster must have joined it, and its settings must have `log-level = "debug"`.

    Args:
        host: The machine on which it is installed.
        webhook: A `FakeWebhookServer` that it can reach.
        exec_prefix: The words that run a command in its container, if it has one.
    """

    def __init__(self, lab, host, dashboard_url, webhook, exec_prefix=()):
        self._lab = lab
        self._host = host
        self._url = dashboard_url.rstrip("/")
        self._webhook = webhook
        self._exec_prefix = exec_prefix
        self._api_tokens = []

    def check_program(self, source):
        """Check that exactly the modules in `source` are installed.

        The version cannot tell two programs apart until it is raised for the next release.
        """
        package = source / "thirdvote"
        expected_modules = {
            str(path.relative_to(package)): hashlib.sha256(path.read_bytes()).hexdigest()
            for path in package.rglob("*.py")
        }
        modules, leftovers = json.loads(self._run("python3", "-I", "-c", LIST_MODULES_SCRIPT))
        assert modules == expected_modules
        assert leftovers == []

    def fill_data(self, webhook_address):
        """Add each kind of data that joining a cluster does not create."""
        self._lab.wait(lambda: self._run("thirdvote", "name", CLUSTER_NAME, "1=left"), "a name")
        self._run("thirdvote", "may-be-off", CLUSTER_NAME, "2")
        self._run("thirdvote", "enroll", "token", "branch", "--for", "24h")
        self._run("sh", "-c", f"echo {PASSWORD} | thirdvote dashboard password")
        self._api_tokens = [
            self._run("thirdvote", "dashboard", "token", *options).strip()
            for options in ((), ("--act",))
        ]
        target = f"json://{webhook_address}:{self._webhook.port}"
        self._post("/settings", csrf=self._log_in(), form="service", url=target)

    def read_data(self):
        """Return the current data, for `check_data`."""
        (cluster,) = self._run_json("clusters")
        certificates = self._run_json("ca", "list")
        events = self._run_json("history", "--since", "1d")
        return {
            "files": self._run("sh", "-ec", HASH_FILES_SCRIPT),
            "certificates": [(entry["serial_number"], entry["state"]) for entry in certificates],
            "names": cluster["names"],
            "may_be_off": cluster["may_be_off"],
            "timeouts": {field: (cluster["times"] or {}).get(field) for field in TIMEOUT_FIELDS},
            "events": [(event["time"], event["event"]) for event in events],
        }

    def check_data(self, earlier_data):
        """Check that an arbitrator that has restarted since `read_data` has lost nothing."""
        status = self._run_json("status")
        assert status["log_level"] == "debug"
        assert status["ledger"]["state"] == "ok"
        assert status["ledger"]["records"] == 1
        # The nodes have already renewed their record, so only this shows a lost or stale ledger.
        assert status["ledger"]["past_complete"] is True

        self.check_restored_data(earlier_data)
        self._lab.wait(
            lambda: "branch" in self._run("thirdvote", "enroll", "status"), "the token is open"
        )

    def check_restored_data(self, earlier_data):
        """Check the data that a backup contains. It has neither votes nor enrolment tokens."""
        data = self.read_data()
        del data["events"][len(earlier_data["events"]) :]
        assert data == earlier_data
        assert all(data.values())
        assert data["timeouts"]["token_ms"]

        self._log_in()
        read_token, write_token = self._api_tokens
        self._request_api(read_token, "GET", "/status")
        message_count = len(self._webhook.messages)
        self._request_api(write_token, "POST", "/notifications/test")
        assert len(self._webhook.messages) > message_count

    def run_tune(self):
        """Run `tune` on a node, with the script that the arbitrator serves, and then `doctor`."""
        command = self._run_json("status")["tune_command"]
        output = self._lab.nodes[0].run("bash", "-c", f"{command} --yes")
        assert "Failover will take up to" in output
        self._lab.wait(lambda: self._run("thirdvote", "doctor"), "doctor finds no problem")

    def _run(self, *command):
        return self._host.run(*self._exec_prefix, *command)

    def _run_json(self, *arguments):
        return json.loads(self._run("thirdvote", *arguments, "--json"))

    def _log_in(self):
        """Log in with the password, and return the session's token for forms."""
        self._lab.wait(lambda: self._host.run(*CURL, f"{self._url}/login"), "the dashboard runs")
        self._host.run("rm", "-f", COOKIE_FILE)
        page = self._post("/login", password=PASSWORD, next="/settings")
        match = re.search(r'name="csrf" value="([^"]+)"', page)
        assert match, page
        return match[1]

    def _post(self, path, **fields):
        """Submit a form, and return the page to which it leads."""
        options = ["--location", "--cookie", COOKIE_FILE, "--cookie-jar", COOKIE_FILE]
        for name, value in fields.items():
            options += ["--data-urlencode", f"{name}={value}"]
        return self._host.run(*CURL, *options, f"{self._url}{path}")

    def _request_api(self, token, method, path):
        header = f"Authorization: Bearer {token}"
        self._host.run(*CURL, "--request", method, "--header", header, f"{self._url}/api/v1{path}")
