"""Requests to the arbitrator that are authenticated with the cluster's certificate.

A cluster uses them to report its timeouts, and to announce that it has left. The server is not
verified, because nothing secret is sent: the private key is only used to sign.
"""

from __future__ import annotations

import http
import json
import re
import ssl
import tempfile
from collections.abc import Mapping, Sequence
from math import inf
from typing import Any

from thirdvote.errors import UserError
from thirdvote.node_setup.enrol.https_request import send_request
from thirdvote.node_setup.execution.host import Host, try_script
from thirdvote.node_setup.nodes.certificates import PKCS12_PATH

_SETTING_RE = re.compile(r"[a-z-]{1,20} = [a-z0-9]{1,10}")


def read_certificate_and_key(hosts: Sequence[Host]) -> bytes:
    """Return the cluster's certificate and key as PEM. Raise `UserError` if no node has them."""
    convert = 'openssl pkcs12 -passin pass: -nomacver -nodes -clcerts < "$1"'
    # OpenSSL 3 needs -legacy for files that old versions of NSS wrote.
    script = f"{convert} || {convert} -legacy"
    for host in hosts:
        result = try_script(host, script, PKCS12_PATH)
        if result.status == 0:
            return result.stdout
    raise UserError(f"the cluster's certificate cannot be read on {host.name}: {result.last_line}")


def send_departure(host: str, port: int, identity: bytes) -> None:
    """Notify the arbitrator that the cluster has left, so that it does not report a failure."""
    _post(host, port, identity, "/leave")


def send_timeout_report(
    host: str, port: int, identity: bytes, times: Mapping[str, Any]
) -> tuple[list[str], float | None]:
    """Send a timeout report, and return the settings that contradict it and the longest failover.

    Raises:
        UserError: If the request fails.
    """
    response = _post(host, port, identity, "/times", json.dumps(times).encode())
    try:
        fields = json.loads(response)
        # The server is unverified, so drop anything that does not look like a setting or a time.
        settings = list(filter(_SETTING_RE.fullmatch, fields["contradicting_settings"]))
        seconds = fields.get("after_failure_s")
        return settings, seconds if isinstance(seconds, float) and 0 < seconds < inf else None
    except (ValueError, LookupError, TypeError, RecursionError):
        return [], None


def _post(host: str, port: int, identity: bytes, path: str, body: bytes | None = None) -> bytes:
    """Send a request and return the response body. `identity` is the certificate and key."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    # The ssl module loads certificates only from files. This file is readable only by its owner.
    with tempfile.NamedTemporaryFile() as file:
        file.write(identity)
        file.flush()
        try:
            context.load_cert_chain(file.name)
        except (OSError, ValueError) as error:
            raise UserError(f"the cluster's certificate cannot be loaded: {error}") from None
    status, response = send_request(host, port, context, "POST", path, body)
    if status != http.HTTPStatus.OK:
        raise UserError(f"port {port} of {host} answers with status {status}")
    return response
