"""Both ends of a request from a standby to the leader: the client and the handler.

`LeaderClient` runs on the standby, and `handle_pending` on the leader. They encrypt their messages
with the key that the group shares, and `leader_requests.py` passes them through etcd.

A request has the form `{"at": UNIX_TIME, "request": {"command": NAME, …}}`. The inner object and
the response are the same JSON as on the local socket of the enrolment service.
"""

from __future__ import annotations

import json
import time
import warnings
from collections.abc import Container, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from thirdvote.control_client import ArbitratorWarning, ControlClient, NotRunning
from thirdvote.core.settings import ENROLMENT_SOCKET, GROUP_FILE, GROUP_KEY_FILE
from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.errors import UserError
from thirdvote.extras.group import leader_requests, membership, shared_settings
from thirdvote.extras.group.encryption import DecryptionError, GroupCipher, load_cipher
from thirdvote.extras.group.etcd import EtcdClient, EtcdError, random_lease_id
from thirdvote.extras.group.etcd_operations import KeyValue
from thirdvote.extras.group.shared_settings import LocalSettings

# The timeout for an etcd operation.
REQUEST_TIMEOUT_S = 5.0

POLL_INTERVAL_S = 0.2

# Reports an arbitrator's local settings. All other commands go to the leader's enrolment service.
SETTINGS_COMMAND = "settings"

# An older request is treated as a replay. The limit allows for clocks that differ.
MAX_REQUEST_AGE_S = 300.0


class LeaderClient(ControlClient):
    """A client for the leader's enrolment service, used like one for its local socket.

    The inherited `request` calls `_send` and then `_read`, which are overridden to use etcd.
    """

    def __init__(self, data: Path, leader: str) -> None:
        """Prepare requests to the leader of this name, using the local data directory.

        Raises:
            UserError: If the requests cannot be prepared from that directory.
        """
        super().__init__(data / ENROLMENT_SOCKET)
        state = membership.read(data)
        if state is None:
            text = f"{leader} leads, and cannot be asked without {data / GROUP_FILE}"
            raise UserError(text, f"run the command on {leader}, or as root here")
        self._client, self._cipher = _open_client_and_cipher(data, state.ledger)
        self._leader = leader
        self._request_id = 0

    def close(self) -> None:
        self._client.close()

    def _send(self, request: Mapping[str, Any]) -> None:
        self._request_id = random_lease_id()
        key = leader_requests.request_key(self._client.group, self._request_id)
        plaintext = json.dumps({"at": time.time(), "request": request}).encode()
        ciphertext = self._cipher.encrypt(key, plaintext)
        submit = leader_requests.submit(self._client.group, self._request_id, ciphertext)
        self._client.run(submit, REQUEST_TIMEOUT_S)

    def _read(self) -> dict[str, Any]:
        try:
            value = self._wait_for_response()
        finally:
            with suppress(EtcdError):
                self._client.run(leader_requests.withdraw(self._request_id), REQUEST_TIMEOUT_S)
        key = leader_requests.response_key(self._client.group, self._request_id)
        try:
            response: dict[str, Any] = json.loads(self._cipher.decrypt(key, value))
        except DecryptionError:
            raise UserError(
                f"the answer of {self._leader} cannot be read",
                f"compare the file {GROUP_KEY_FILE} on both hosts",
            ) from None
        return response

    def _wait_for_response(self) -> bytes:
        deadline = time.monotonic() + leader_requests.REQUEST_TTL_S
        while time.monotonic() < deadline:
            value = self._client.run(
                leader_requests.read_response(self._client.group, self._request_id),
                REQUEST_TIMEOUT_S,
            )
            if value is not None:
                return value
            time.sleep(POLL_INTERVAL_S)
        text = (
            f"the leader, {self._leader}, has not answered within {leader_requests.REQUEST_TTL_S} s"
        )
        raise UserError(text, f"run the command on {self._leader}")


def send_settings(data: Path, leader: str, local: LocalSettings) -> None:
    """Report this arbitrator's local settings to the leader, or raise `UserError`."""
    with LeaderClient(data, leader) as client:
        client.request({"command": SETTINGS_COMMAND, "own": local.to_json()})


def handle_pending(data: Path, ledger: str, term: int, replayed: Container[bytes] = ()) -> None:
    """Execute all pending requests. This runs in a child process of the leader.

    Requests whose key is in `replayed` were executed before, and are only deleted. Raises
    `UserError` if etcd or the group key cannot be used.
    """
    client, cipher = _open_client_and_cipher(data, ledger)
    group = client.group
    for request in client.run(leader_requests.read_pending(group), REQUEST_TIMEOUT_S):
        is_claimed = client.run(leader_requests.claim(group, term, request), REQUEST_TIMEOUT_S)
        if is_claimed and request.key not in replayed:
            response = json.dumps(_handle_request(data, request, cipher)).encode()
            ciphertext = cipher.encrypt(
                leader_requests.response_key(group, request.lease), response
            )
            client.run(
                leader_requests.write_response(group, request, ciphertext), REQUEST_TIMEOUT_S
            )
    client.close()


def _handle_request(data: Path, stored: KeyValue, cipher: GroupCipher) -> dict[str, Any]:
    """Decrypt and execute one request, and return the response."""
    try:
        envelope = json.loads(cipher.decrypt(stored.key, stored.value))
    except DecryptionError:
        hint = f"compare the file {GROUP_KEY_FILE} on both hosts"
        return _error_response("the request cannot be read", hint)
    if abs(time.time() - envelope["at"]) > MAX_REQUEST_AGE_S:
        hint = "correct them: `thirdvote status` shows the difference"
        return _error_response("the clocks of the arbitrators differ by minutes", hint)
    request = envelope["request"]
    try:
        if request["command"] == SETTINGS_COMMAND:
            shared_settings.merge_report(str(data), LocalSettings.from_json(**request["own"]))
            return {"ok": True}
        with warnings.catch_warnings(), ControlClient(data / ENROLMENT_SOCKET) as client:
            # The sender displays the warnings.
            warnings.simplefilter("ignore", ArbitratorWarning)
            return client.request(request)
    except NotRunning:
        hint = "start that arbitrator without --enroll-ssh off and --enroll-https off"
        return _error_response("no enrolment is running there", hint)
    except UserError as error:
        return _error_response(str(error), error.hint)


def _error_response(message: str, hint: str | None) -> dict[str, Any]:
    return {"ok": False, "error": message, "hint": hint}


def _open_client_and_cipher(data: Path, ledger: str) -> tuple[EtcdClient, GroupCipher]:
    try:
        cipher = load_cipher(data / GROUP_KEY_FILE)
    except ValueError as error:
        raise UserError(
            f"{data / GROUP_KEY_FILE} is not a key of a group: {error}",
            "copy it from another arbitrator",
        ) from None
    return EtcdClient(parse_etcd_url(ledger)), cipher
