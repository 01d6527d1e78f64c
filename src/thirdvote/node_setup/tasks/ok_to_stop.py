"""`thirdvote-cluster ok-to-stop`: ask the arbitrator whether this node may be shut down now.

A node asks this while the cluster may be in trouble, so it uses no SSH, and gives up on /etc/pve
after a few seconds.
"""

from __future__ import annotations

import http
import json
import re
import time
from collections.abc import Callable
from dataclasses import replace
from urllib.parse import unquote

from thirdvote.core.portable import stop_wait
from thirdvote.core.portable.bootstrap_command import ENROLL_HTTPS_PORT
from thirdvote.core.portable.quorum_device import VOTE_PORT
from thirdvote.core.portable.stop_wait import Answer
from thirdvote.errors import UserError
from thirdvote.node_setup.enrol.authenticated_requests import read_credentials, send_authenticated
from thirdvote.node_setup.enrol.https_request import (
    ArbitratorUnreachableError,
    Response,
    sanitize,
)
from thirdvote.node_setup.execution.host import Host
from thirdvote.node_setup.guests.guest_shutdown import find_objection
from thirdvote.node_setup.nodes.network_path import find_daemon_peer, find_reachable_address
from thirdvote.node_setup.nodes.running_cluster import query_quorum, read_cmap_value

_ERRORS_BY_STATUS = {
    403: (
        "the arbitrator does not accept this cluster's certificate",
        "`thirdvote ca list` on the arbitrator shows whether it is revoked or has expired",
    ),
    404: ("the arbitrator is too old to answer this question", "update thirdvote on its host"),
}


def ask_arbitrator(
    host: Host, wait_s: float | None, print_line: Callable[[str], None], *, ignore_guests: bool
) -> Answer:
    """Print the answer for this node, and return it. Only a wait takes the turn."""
    node_id = query_quorum(host).node
    name = read_cmap_value(host, "quorum.device.net.host")
    if not name:
        raise UserError("this cluster has no arbitrator", "check its corosync.conf")
    vote_port = read_cmap_value(host, "quorum.device.net.port") or str(VOTE_PORT)
    credentials = read_credentials([host], from_database=True)

    def ask(turn: str | None) -> Answer:
        # In a group, the leader can change during the wait. Only its ports are open.
        address = find_daemon_peer(host, vote_port)
        address = address or find_reachable_address(host, name, ENROLL_HTTPS_PORT)
        # This comes before each question, because a turn cannot be given back.
        objection = None if ignore_guests else find_objection(host, node_id)
        takes_turn = wait_s is not None and objection is None
        body = json.dumps({"node": node_id, "take": takes_turn, "turn": turn}).encode()
        try:
            path = stop_wait.HTTPS_PATH
            response = send_authenticated(address, ENROLL_HTTPS_PORT, credentials, path, body)
            answer = _parse_answer(response, address)
        except ArbitratorUnreachableError as error:
            if wait_s is None:
                # The usual handler of this error would suggest other ways to connect a cluster.
                raise UserError(str(error), error.hint) from None
            return stop_wait.build_refusal(error)
        # The arbitrator's no comes first. The other node may be off, and then takes no guests.
        if objection is None or answer.verdict == "no":
            return answer
        return replace(objection, turn=answer.turn)

    def show(answer: Answer) -> None:
        print_line(stop_wait.format_answer(answer, _format_wait))

    return stop_wait.wait_for_yes(ask, show, wait_s or 0, time.monotonic, time.sleep)


def _parse_answer(response: Response, address: str) -> Answer:
    if response.status in _ERRORS_BY_STATUS:
        raise UserError(*_ERRORS_BY_STATUS[response.status])
    fields = {
        field: sanitize(unquote(response.headers.get(header, "")))
        for field, header in stop_wait.HEADERS_BY_FIELD.items()
    }
    verdict = fields["verdict"]
    expected = http.HTTPStatus.OK if verdict == "yes" else http.HTTPStatus.CONFLICT
    if verdict not in stop_wait.EXIT_STATUSES or response.status != expected:
        raise ArbitratorUnreachableError(
            f"{address} gives no answer (HTTP status {response.status})",
            "run `thirdvote status` on the arbitrator",
        )
    has_time = re.fullmatch(r"[0-9]{1,9}(\.[0-9]+)?", fields["wait_s"])
    wait_s = float(fields["wait_s"]) if has_time else None
    return Answer(verdict, fields["why"], fields["because"], wait_s, turn=fields["turn"] or None)


def _format_wait(wait_s: float) -> str:
    return time.strftime("%H:%M:%S", time.localtime(time.time() + wait_s))
