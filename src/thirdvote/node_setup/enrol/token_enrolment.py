"""Obtain a cluster's certificate from the arbitrator over HTTPS, using a join token.

The token contains the fingerprint of the arbitrator's CA. We first download the CA certificate and
compare fingerprints, and send the token only to a server that this CA has certified.

A join makes these requests:

    /ca          Download the CA certificate.
    /check       Ask whether the token would be accepted, and for the port of the vote.
    /enroll      Have the certificate signed. The request includes the hash of the *receipt*.
    /nodes       Ask which nodes are connected with the new certificate.
    /refused     If the nodes get no vote, ask whether the arbitrator rejects them.
    /keep        After a success, confirm the certificate.
    /keep-all    The same, but leave older certificates valid, because a node may need one.
    /give-back   After a failure, revoke the certificate, so that the token can be used again.

The receipt is a random secret. The last five requests include it, to prove that they come from the
run that obtained the certificate.
"""

from __future__ import annotations

import hashlib
import hmac
import http
import json
import re
import secrets
import ssl
from base64 import b64decode, b64encode
from collections.abc import Collection, Sequence
from typing import Any

from thirdvote.core.portable.join_url import JoinUrl, format_url_host
from thirdvote.core.portable.outlook import Outlook
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.portable.reported_timeouts import ReportedTimeouts
from thirdvote.errors import UserError
from thirdvote.node_setup.enrol import authenticated_requests
from thirdvote.node_setup.enrol.https_request import (
    ArbitratorUnreachableError,
    not_an_arbitrator_error,
    sanitize,
    send_request,
)
from thirdvote.node_setup.execution.host import Host

RECEIPT_BYTES = 16

_PEM_RE = re.compile(r"-----BEGIN CERTIFICATE-----\s[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----")


class EnrolmentRejectedError(UserError):
    """The arbitrator rejected a request. The message contains its reason."""

    def __init__(self, message: str, hint: str, status: int) -> None:
        super().__init__(message, hint)
        self.status = status


class TokenEnrolment:
    """A `CertificateSource` that authenticates with a token. All methods may raise `UserError`."""

    def __init__(self, url: JoinUrl) -> None:
        self._url = url
        self._endpoint = f"{format_url_host(url.host)}:{url.port}"
        self._authority = ""
        # Anybody who knows the receipt can revoke the certificate. The signing request contains
        # only its hash.
        self.receipt = secrets.token_hex(RECEIPT_BYTES)
        # Whether there may be a certificate to revoke.
        self._may_be_signed = False
        # Assumed until the arbitrator says otherwise.
        self.revokes_older = True

    def resume(self, receipt: str) -> None:
        self.fetch_authority()
        self.receipt = receipt
        self._may_be_signed = True

    def fetch_authority(self) -> str:
        """Download the CA certificate, and check it against the token. Nothing secret is sent."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE  # The fingerprint is compared below.
        reply = send_request(self._url.host, self._url.port, context, "GET", "/ca")
        if reply.status != http.HTTPStatus.OK:
            raise not_an_arbitrator_error(self._endpoint, f" (status {reply.status})")

        expected = self._url.token.fingerprint
        for certificate in _extract_certificates(reply.body.decode("ascii", "replace")):
            fingerprint = hashlib.sha256(ssl.PEM_cert_to_DER_cert(certificate)).digest()
            if hmac.compare_digest(fingerprint, expected):
                self._authority = certificate
                return certificate
        expected_hex = ":".join(f"{byte:02X}" for byte in expected)
        raise ArbitratorUnreachableError(
            f"{self._endpoint} has another fingerprint than the token: "
            "it is another arbitrator, or somebody intercepts the connection",
            "nothing secret was sent. Compare with `thirdvote ca show` on the arbitrator: "
            f"the token has {expected_hex}",
        )

    def vote_port(self, cluster_name: str) -> int:
        response = self._post("/check", {"cluster": cluster_name})
        self.revokes_older = response.get("replace") is not False
        port = response.get("port")
        if not isinstance(port, int) or not 0 < port < 65_536:
            raise self._malformed_response_error()
        return port

    def request_certificate(self, cluster_name: str, request: bytes) -> str:
        # Set this first: the arbitrator may sign the request even if its response is lost.
        self._may_be_signed = True
        fields = {
            "cluster": cluster_name,
            "request": b64encode(request).decode(),
            "receipt": hashlib.sha256(self.receipt.encode()).hexdigest(),
        }
        try:
            response = self._post("/enroll", fields)
        except EnrolmentRejectedError:
            self._may_be_signed = False
            raise

        try:
            return ssl.DER_cert_to_PEM_cert(b64decode(response["certificate"], validate=True))
        except (KeyError, TypeError, ValueError):
            raise self._malformed_response_error() from None

    def send_timeout_report(
        self, cluster_name: str, timeouts: ReportedTimeouts, nodes: Sequence[Host]
    ) -> Outlook:
        url = self._url
        credentials = authenticated_requests.read_credentials(nodes)
        _, outlook = authenticated_requests.send_timeout_report(
            url.host, url.port, credentials, timeouts
        )
        return outlook

    def explain_rejection(self, cluster_name: str) -> tuple[str, str]:
        response = self._post_with_receipt("/refused", cluster_name)
        return sanitize(response.get("text")), sanitize(response.get("remedy"))

    def nodes_by_certificate(self, cluster_name: str) -> tuple[Collection[int], Collection[int]]:
        response = self._post_with_receipt("/nodes", cluster_name)
        # A resumed run has not sent /check.
        self.revokes_older &= response.get("replace") is not False
        with_new = response.get("new")
        with_old = response.get("earlier")
        if not isinstance(with_new, list) or not isinstance(with_old, list):
            raise self._malformed_response_error()
        return with_new, with_old

    def confirm_certificate(self, cluster_name: str, may_revoke: bool = True) -> str:
        response = self._post_with_receipt("/keep" if may_revoke else "/keep-all", cluster_name)
        return sanitize(response.get("advice"))

    def revoke_certificate(self, cluster_name: str) -> str:
        if not self._may_be_signed:
            return "no certificate was signed"
        command = format_command("thirdvote", "enroll", "token", cluster_name)
        new_token_hint = f"create a new token on the arbitrator: {command}"
        try:
            response = self._post_with_receipt("/give-back", cluster_name)
        except UserError as error:
            raise UserError(
                f"the token may be used up, and an unused certificate may remain signed ({error})",
                f"to try again, {new_token_hint}",
            ) from None
        if response.get("usable") is True:
            return "the token can be used again"
        return f"the token has expired in the meantime. To try again, {new_token_hint}"

    def join_group(self) -> dict[str, Any]:
        """Request what this host needs to join the group. This is for arbitrators, not clusters."""
        return self._post("/arbitrator", {})

    def _post_with_receipt(self, path: str, cluster_name: str) -> dict[str, Any]:
        return self._post(path, {"cluster": cluster_name, "receipt": self.receipt})

    def _post(self, path: str, fields: dict[str, Any]) -> dict[str, Any]:
        """Send the token and `fields` to the verified arbitrator, and return its JSON response."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        # The certificate has no host name. `send_request` checks its common name instead.
        context.check_hostname = False
        context.load_verify_locations(cadata=self._authority or self.fetch_authority())
        request = json.dumps({"token": self._url.token.text, **fields}).encode()
        reply = send_request(self._url.host, self._url.port, context, "POST", path, request)
        try:
            response = json.loads(reply.body)
        except (ValueError, RecursionError):
            response = None
        if not isinstance(response, dict):
            raise not_an_arbitrator_error(self._endpoint)

        if reply.status != http.HTTPStatus.OK:
            message = sanitize(response.get("error")) or f"status {reply.status}"
            if not message.startswith("the arbitrator "):
                message = f"the arbitrator refuses: {message}"
            hint = sanitize(response.get("remedy")) or "its log says why"
            raise EnrolmentRejectedError(message, hint, reply.status)
        return response

    def _malformed_response_error(self) -> UserError:
        return UserError(
            f"the answer of {self._endpoint} is incomplete",
            "the arbitrator may run another version of thirdvote",
        )


def _extract_certificates(text: str) -> list[str]:
    """Return the PEM certificates in `text` in normalised form, skipping undecodable ones."""
    certificates = []
    for pem in _PEM_RE.findall(text):
        try:
            der = ssl.PEM_cert_to_DER_cert(pem)
            certificates.append(ssl.DER_cert_to_PEM_cert(der).strip())
        except ValueError:
            continue
    return certificates
