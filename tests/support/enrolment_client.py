"""Send a node's requests to the real HTTPS enrolment service.

`harness` is the `HttpsServer` from `run_https_service`.
"""

import json
import socket
import ssl
from base64 import b64encode
from http.client import HTTPResponse
from typing import Any, NamedTuple

from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.certificates import paths, tokens

RECEIPT = "a secret of the node"

RECEIPT_HASH = tokens.hash_receipt(RECEIPT)


class Response(NamedTuple):
    status: int
    body: Any


def connect_https(harness, receive_bytes=None):
    context = ssl.create_default_context(cafile=paths.server_paths(harness.data).ca_certificate)
    context.check_hostname = False
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    connection = socket.socket()
    connection.settimeout(WAIT_TIMEOUT_S)
    if receive_bytes is not None:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_bytes)
    connection.connect(("127.0.0.1", harness.port))
    return context.wrap_socket(connection)


def send_raw(harness, data):
    """Send bytes over TLS, and return the response with its body as bytes."""
    with connect_https(harness) as connection:
        connection.sendall(data)
        response = HTTPResponse(connection)
        response.begin()
        return Response(response.status, response.read())


def post_json(harness, fields, path="/enroll"):
    """Post `fields` as JSON, or unchanged if they are bytes, and decode the response."""
    body = fields if isinstance(fields, bytes) else json.dumps(fields).encode()
    head = f"POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
    response = send_raw(harness, head.encode() + body)
    return Response(response.status, json.loads(response.body))


def request_certificate(harness, token, cluster="office", csr=None):
    der = csr if csr is not None else make_csr(cluster)
    fields = {
        "token": token.text,
        "cluster": cluster,
        "request": b64encode(der).decode(),
        "receipt": RECEIPT_HASH,
    }
    return post_json(harness, fields)


def post_receipt(harness, token, path, receipt=RECEIPT, cluster="office"):
    return post_json(harness, {"token": token.text, "cluster": cluster, "receipt": receipt}, path)
