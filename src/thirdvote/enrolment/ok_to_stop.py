"""The route POST /ok-to-stop, which `thirdvote-cluster ok-to-stop` calls.

The body has a `node` ID, and optionally `take`, `turn` and `stopping`, as on the control socket.
Status 200 means yes, and 409 anything else. The text is for people, and the headers for programs.
"""

from __future__ import annotations

import math
from http import HTTPStatus
from pathlib import Path
from urllib.parse import quote

from thirdvote.common.http.http_connection import HttpError, SimpleResponse
from thirdvote.control_client import ControlClient
from thirdvote.core.model.node_names import MAX_NODE_ID
from thirdvote.core.portable import stop_wait
from thirdvote.enrolment.join_requests import parse_json_object, require_cluster
from thirdvote.errors import UserError

# The arbitrator's tokens have about ten characters.
MAX_TURN_LENGTH = 64


def handle_request(
    control: Path, cluster_name: str | None, body: bytes, address: str
) -> SimpleResponse:
    """Answer for a node of the cluster that the certificate names. This blocks.

    Raises:
        HttpError: If the client is not authorised, or the request is malformed.
    """
    cluster = require_cluster(cluster_name, "ask whether it may stop")
    fields = parse_json_object(body)
    node_id = fields.get("node")
    # ID 0 would stand for the arbitrator, and isinstance() would accept true.
    if type(node_id) is not int or not 1 <= node_id <= MAX_NODE_ID:
        raise HttpError("node must be a node ID")
    flags = {name: fields.get(name, False) for name in ("take", "stopping")}
    for name, value in flags.items():
        if not isinstance(value, bool):
            raise HttpError(f"{name} must be true or false")
    turn = fields.get("turn")
    if not isinstance(turn, str | None) or len(turn or "") > MAX_TURN_LENGTH:
        raise HttpError("turn must be null, or the header Thirdvote-Turn of the last response")

    request = {"command": "ok-to-stop", "cluster": cluster, "node": node_id}
    request |= {**flags, "turn": turn, "by": f"a node at {address}"}
    try:
        with ControlClient(control) as client:
            response = client.request(request)
        answer = stop_wait.Answer(**response["ok_to_stop"], turn=response.get("turn"))
    except UserError as error:
        # An `HttpError` would be logged at each poll, as when a new process awaits the cluster.
        answer = stop_wait.build_refusal(error)

    headers = tuple(
        (header, quote(str(value)))
        for field, header in stop_wait.HEADERS_BY_FIELD.items()
        if (value := getattr(answer, field))
    )
    line = stop_wait.format_answer(answer, lambda wait_s: f"{math.ceil(wait_s)} s from now")
    status = HTTPStatus.OK if answer.verdict == "yes" else HTTPStatus.CONFLICT
    return SimpleResponse(status, "text/plain; charset=utf-8", f"{line}\n".encode(), headers)
