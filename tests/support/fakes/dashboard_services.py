"""Fakes of the services to which the dashboard forwards its forms."""

from tests.support.servers.dashboard import NOW
from thirdvote.errors import UserError
from thirdvote.explain.phrases.node_commands import (
    ADDRESS_PLACEHOLDER,
    join_command,
    join_command_without_curl,
)


class FakeContainerEnrolment:
    """An enrolment service that does not know the address of its host."""

    def __init__(self):
        self.windows = []
        self.is_down = False

    def issue_certificate(self, cluster):
        self.windows[-1] |= {"taken_by": cluster, "done": True, "signed": 1}

    async def request(self, message):
        if self.is_down:
            raise UserError("the enrolment does not answer")
        url = f"https://{ADDRESS_PLACEHOLDER}:5443/join"
        if message["command"] == "status":
            https = {"listen": "[::]:5443", "problem": None, "open_tokens": 0}
            return {"status": {"https": https | {"windows": self.windows}}}
        if message["command"] == "token":
            token = {"url": f"{url}/x", "cluster": "office", "until": NOW, "replace": False}
            return token | {"address_guessed": True}

        window = {
            "window": len(self.windows) + 1,
            "cluster": message.get("cluster"),
            "taken_by": None,
            "done": False,
            "replace": message.get("replace", False),
            "lasting": False,
            "until": NOW,
            "signed": 0,
            "keys": 0,
        }
        self.windows.append(window)
        return {
            "window": window,
            "password": "a password",
            "address": ADDRESS_PLACEHOLDER,
            "port": 2222,
            "host_keys": {"ED25519": "SHA256:x"},
            "join_command": join_command(url, "key", "secret-token"),
            "join_command_without_curl": join_command_without_curl(
                ADDRESS_PLACEHOLDER, 5443, "/join", "hash", "secret-token"
            ),
            "address_guessed": True,
        }


async def fake_release_request(self, message):
    """Replace `ArbitratorClient.request` for a vote that waits for node 1 and its HA guests."""
    if message["command"] != "release":
        raise UserError("the arbitrator does not answer")
    lost = {"node": 1, "connected": False, "why": "knows-guests"}
    return {"lost": [lost | {"address": None, "last_heard": None}], "seen_at": NOW, "released": [1]}
