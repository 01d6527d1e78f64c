"""Requests to the arbitrator that are authenticated with the cluster's certificate.

A cluster uses them to report its timeouts, to ask whether a node may stop, and to announce that it
has left. They go only to a server with an arbitrator's certificate from the CA that the nodes
trust. `thirdvote-take-over` makes the same check in shell code.
"""

from __future__ import annotations

import http
import json
import re
import ssl
import tempfile
from base64 import b64decode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any

from thirdvote.core.portable.bootstrap_command import X509_V_FLAG_NO_CHECK_TIME, derive_server_name
from thirdvote.core.portable.join_url import format_url_host
from thirdvote.core.portable.outlook import NO_RISKS, Outlook, Promise, Risk
from thirdvote.core.portable.reported_timeouts import ReportedTimeouts
from thirdvote.errors import UserError
from thirdvote.node_setup.enrol.https_request import (
    Response,
    UntrustedServerError,
    sanitize,
    send_request,
)
from thirdvote.node_setup.execution.host import Host, try_script
from thirdvote.node_setup.nodes.certificates import (
    AUTHORITY_NICKNAME,
    DATABASE_PATH,
    NICKNAME,
    PKCS12_PATH,
)

_SETTING_RE = re.compile(r"[a-z-]{1,20} = [a-z0-9]{1,10}")
_PEM_RE = re.compile(r"-----BEGIN ([A-Z ]+)-----([A-Za-z0-9+/=\s]+)-----END")

# Exports the certificate $2 and its key from the database $1, and sets $1 to the temporary file.
# Encrypting the certificate would add seconds, although the password is empty.
_EXPORT_SCRIPT = (
    """dir=$(mktemp -d) && trap 'rm -r "$dir"' EXIT && """
    'pk12util -d "$1" -k "$1/pwdfile.txt" -n "$2" -W "" -C NONE -o "$dir/key.p12" > /dev/null && '
    'set -- "$dir/key.p12"'
)

# The DER encodings of an extension's identifier, and of a certificate's version field.
_BASIC_CONSTRAINTS = b"\x06\x03\x55\x1d\x13"
_VERSION_3 = b"\xa0\x03\x02\x01\x02"
_VERSION_1 = b"\xa0\x03\x02\x01\x00"


@dataclass(frozen=True)
class Credentials:
    """What a cluster needs to prove its identity, and to verify the arbitrator."""

    # PEM.
    certificate_and_key: bytes
    # Both are DER.
    ca_certificate: bytes
    ca_public_key: bytes


def read_credentials(hosts: Sequence[Host], *, from_database: bool = False) -> Credentials:
    """Return the credentials of the first node that has them. Raise `UserError` if none does.

    After `pvecm qdevice setup`, only one node has the PKCS #12 file. `from_database` works on every
    node, but takes seconds on a slow one.
    """
    convert = 'openssl pkcs12 -passin pass: -nomacver -nodes -clcerts < "$1"'
    # OpenSSL 3 needs -legacy for files that old versions of NSS wrote.
    identity_script = f"{convert} || {convert} -legacy"
    arguments: tuple[str, ...] = (PKCS12_PATH,)
    if from_database:
        identity_script = f"{_EXPORT_SCRIPT} && {{ {identity_script}; }}"
        arguments = (DATABASE_PATH, NICKNAME)
    # $1 is the database, and $2 the CA's name in it.
    ca_script = 'ca=$(certutil -L -d "$1" -n "$2" -a) && echo "$ca" | openssl x509 -pubkey'
    for host in hosts:
        result = identity = try_script(host, identity_script, *arguments)
        if identity.status == 0:
            result = try_script(host, ca_script, DATABASE_PATH, AUTHORITY_NICKNAME)
            ca = {label: b64decode(text) for label, text in _PEM_RE.findall(result.text)}
            if ca.keys() == {"CERTIFICATE", "PUBLIC KEY"}:
                return Credentials(identity.stdout, ca["CERTIFICATE"], ca["PUBLIC KEY"])
    raise UserError(f"the cluster's certificate cannot be read on {host.name}: {result.last_line}")


def send_departure(host: str, port: int, credentials: Credentials) -> None:
    """Notify the arbitrator that the cluster has left, so that it does not report a failure."""
    _post(host, port, credentials, "/leave")


def send_timeout_report(
    host: str, port: int, credentials: Credentials, timeouts: ReportedTimeouts
) -> tuple[list[str], Outlook]:
    """Send a timeout report, and return the settings that contradict it, and the outlook.

    Raises:
        UserError: If the request fails.
    """
    response = _post(host, port, credentials, "/times", json.dumps(timeouts.to_json()).encode())
    try:
        fields = json.loads(response)
        # The result is printed, so drop anything that does not look like a setting.
        settings = list(filter(_SETTING_RE.fullmatch, fields["contradicting_settings"]))
        return settings, parse_outlook(fields)
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        return [], NO_RISKS


def parse_outlook(fields: Mapping[str, Any]) -> Outlook:
    """Return the outlook in the response to a timeout report, with texts that are safe to print."""
    risks = tuple(
        Risk(
            sanitize(risk.get("id", "")),
            Promise.SURVIVAL,
            summary=sanitize(risk["summary"]),
            remedy=sanitize(risk["remedy"]),
            long_text=sanitize(risk["text"]),
        )
        for risk in fields.get("risks", ())
    )
    seconds = fields.get("after_failure_s")
    return Outlook(risks, seconds if isinstance(seconds, float) and 0 < seconds < inf else None)


def _post(
    host: str, port: int, credentials: Credentials, path: str, body: bytes | None = None
) -> bytes:
    """Send a request that must succeed, and return the response body."""
    response = send_authenticated(host, port, credentials, path, body)
    if response.status != http.HTTPStatus.OK:
        raise UserError(f"port {port} of {host} answers with status {response.status}")
    return response.body


def send_authenticated(
    host: str, port: int, credentials: Credentials, path: str, body: bytes | None
) -> Response:
    """Verify the server, send a POST request, and return the response."""
    context = _create_context(credentials)
    # While the CA is being replaced, this name selects the certificate that the nodes trust.
    server_name = derive_server_name(credentials.ca_public_key)
    try:
        return send_request(host, port, context, "POST", path, body, server_name)
    except UntrustedServerError:
        raise UserError(
            f"the server at {format_url_host(host)}:{port} has no certificate from the CA that "
            "the nodes trust, so no request was sent"
        ) from None


def _create_context(credentials: Credentials) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # The certificate has no host name. `send_request` checks its common name instead.
    context.check_hostname = False
    # A connected daemon keeps voting after a date has passed, or the node's clock has jumped.
    context.verify_flags |= X509_V_FLAG_NO_CHECK_TIME
    ca_certificate = credentials.ca_certificate
    if _BASIC_CONSTRAINTS not in ca_certificate:
        # NSS accepts such a CA, but OpenSSL does so only for X.509 version 1. The edit breaks the
        # CA's signature on its own certificate, which nobody verifies.
        ca_certificate = ca_certificate.replace(_VERSION_3, _VERSION_1, 1)
    # The ssl module loads certificates only from files. This file is readable only by its owner.
    with tempfile.NamedTemporaryFile() as file:
        file.write(credentials.certificate_and_key)
        file.flush()
        try:
            context.load_cert_chain(file.name)
            # Python 3.6 with OpenSSL 3 cannot load DER.
            context.load_verify_locations(cadata=ssl.DER_cert_to_PEM_cert(ca_certificate))
        except (OSError, ValueError) as error:
            raise UserError(f"the cluster's certificate cannot be loaded: {error}") from None
    return context
