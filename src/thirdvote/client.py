"""A typed client for the arbitrator's HTTP API, using only the standard library.

    >>> from thirdvote.client import Client
    >>> arbitrator = Client("http://127.0.0.1:5480", token=TOKEN)
    >>> for view in arbitrator.clusters():
    ...     print(view.name, view.condition.health, view.condition.sentence)
    attic odd node 2 is offline; node 1 keeps running
    office good both nodes are online and have the arbitrator's vote
    >>> [holder.node for holder in arbitrator.cluster("office").cluster.holders]
    []

To get a token, run `thirdvote dashboard token` on the arbitrator's host. Failures are raised as
`UserError`, whose `hint` suggests what to do. An unknown cluster raises its subclass `NotFound`.
"""

from __future__ import annotations

import json
import re
import ssl
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from datetime import datetime
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import Any, TypeVar
from urllib.parse import quote, urlencode, urlsplit

from thirdvote.api import operations, shapes
from thirdvote.api.codec import from_json
from thirdvote.api.operations import PREFIX, AnyOperation, Operation
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.core.portable.quorum_device import AUTHORITY_NAME, SERVER_NAME
from thirdvote.errors import NotFound, UserError, convert_os_error, describe_error
from thirdvote.trust import create_verifying_context

T = TypeVar("T")

# A message from `Client.stream`. None means that the dashboard responds but the arbitrator doesn't.
Change = shapes.Status | shapes.ClusterChanges | shapes.Event | None

# A point in time. It must include its UTC offset.
Time = datetime | str

# The timeout of each socket operation. The stream sends data at least every 15 s.
_DEFAULT_TIMEOUT_S = 30.0

# How often and for how long a lost stream is reconnected. This outlasts a reboot of the server.
_RECONNECT_INTERVAL_S = 2.0
_RECONNECT_TIMEOUT_S = 300.0


class _AuthError(UserError):
    """The dashboard rejected the token, so retrying would not help."""


_ERRORS_BY_STATUS = {401: _AuthError, 403: _AuthError, 404: NotFound}


class Client:
    """A client for one arbitrator. Each request uses a new connection.

    Args:
        url: The address of the dashboard, which serves the API.
        token: An API token. Methods that change something need one with write access.
        ca: A PEM file with the CA that signed the dashboard's certificate, such as `pki/ca.crt`
            in the arbitrator's data directory. By default, the system's CAs are trusted.
        timeout_s: The timeout of each socket operation.
    """

    def __init__(
        self,
        url: str,
        token: str | None = None,
        ca: str | None = None,
        timeout_s: float = _DEFAULT_TIMEOUT_S,
    ) -> None:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            # Keep a password, or a token in the query string, out of the message.
            without_query = url.partition("?")[0]
            redacted = without_query.rpartition("@")[2]
            raise UserError(
                f"{redacted!r:.100} is not the address of a dashboard",
                "an example: http://127.0.0.1:5480",
            )
        self._host = parts.hostname
        self._port = parts.port
        self._base_path = parts.path.rstrip("/")
        self._tls_context = _create_tls_context(ca) if parts.scheme == "https" else None
        self._timeout_s = timeout_s

        # A token that was read from a file may end with a newline.
        token = (token or "").strip()
        # `http.client` would reject an invalid header with an error that reveals the token.
        if not re.fullmatch("[!-~]*", token):
            raise UserError(
                "the token has characters that no token has",
                "give only the token that `thirdvote dashboard token` prints",
            )
        self._headers = {"Accept": "application/json"}
        if token:
            self._headers["Authorization"] = f"Bearer {token}"

    def status(self) -> shapes.Status:
        """Return the state of the arbitrator itself."""
        return self._request(operations.STATUS)

    def clusters(self, health: Iterable[shapes.Health] = ()) -> Iterator[shapes.ClusterView]:
        """Yield clusters in name order, optionally filtered by health. Pages are fetched lazily."""
        health_values = [state.value for state in health]
        after = None
        while True:
            query = {"health": health_values, "after": after}
            page: shapes.ClusterPage = self._request(operations.CLUSTERS, query=query)
            yield from page.clusters
            after = page.next
            if after is None:
                return

    def cluster(self, name: str) -> shapes.ClusterView:
        """Return one cluster, or raise `NotFound`."""
        return self._request(operations.CLUSTER, name)

    def plan(self, name: str) -> dict[str, Any]:
        """Return the effect of each possible failure on a cluster. See docs/api.md."""
        return self._request(operations.PLAN, name)

    def certificates(self) -> tuple[shapes.Certificate, ...]:
        """Return the certificates of the arbitrator and all connected nodes, by expiry date."""
        return self._request(operations.CERTIFICATES)

    def enrolment(self) -> shapes.Enrolment:
        """Return the ways in which a new cluster can currently obtain its certificate."""
        return self._request(operations.ENROLMENT)

    def notifications(self) -> tuple[shapes.Notified, ...]:
        """Return the delivery status of each notification service."""
        return self._request(operations.NOTIFICATIONS)

    def events(self, **selection: Any) -> Iterator[shapes.Event]:
        """Yield past events, newest first. Takes the same arguments as `event_pages`."""
        for page in self.event_pages(**selection):
            yield from page.events

    def event_pages(
        self,
        *,
        cluster: str | None = None,
        node: int | None = None,
        since: Time | None = None,
        until: Time | None = None,
        level: shapes.Level = shapes.Level.INFO,
        kinds: Iterable[str] = (),
        text: str | None = None,
        limit: int = 1_000,
    ) -> Iterator[shapes.EventPage]:
        """Yield pages of up to `limit` events, newest first. Pages are fetched lazily.

        Unlike `events`, this also shows the gaps in the history.
        """
        query = {
            "cluster": cluster,
            "node": node,
            "since": _format_time(since),
            "until": _format_time(until),
            "level": level.value,
            "event": list(kinds),
            "text": text,
            "limit": limit,
        }
        before = None
        while True:
            page = self._request(operations.EVENTS, query={**query, "before": before})
            yield page
            before = page.older
            if before is None:
                return

    def round_trips(
        self, name: str, since: Time | None = None, until: Time | None = None, points: int = 288
    ) -> tuple[shapes.RoundTrip, ...]:
        """Return the round-trip times of a cluster's nodes, by default for the last day."""
        query = {"since": _format_time(since), "until": _format_time(until), "points": points}
        return self._request(operations.ROUND_TRIPS, name, query=query)

    def stream(self) -> Iterator[Change]:
        """Yield the complete state, and then each change, forever. Reconnects automatically.

        Raises:
            UserError: If the first connection fails, the token is rejected, or the stream stays
                down for longer than 5 minutes.
        """
        last_event_id = ""
        failing_since = None
        while True:
            try:
                for event_id, change in self._read_stream(last_event_id):
                    last_event_id = event_id
                    failing_since = None
                    yield change
            except (NotFound, _AuthError):
                raise
            except UserError:
                if failing_since is None:
                    failing_since = time.monotonic()
                if not last_event_id or time.monotonic() - failing_since > _RECONNECT_TIMEOUT_S:
                    raise
            time.sleep(_RECONNECT_INTERVAL_S)

    def open_window(self, asked: shapes.OpenWindow | None = None) -> shapes.OpenedWindow:
        """Open an enrolment window: a period in which a cluster can enroll over HTTPS or SSH."""
        return self._request(operations.OPEN_WINDOW, body=asked or shapes.OpenWindow())

    def close_windows(self, window: int | None = None) -> shapes.ClosedWindows:
        """Close the given enrolment window, or all of them."""
        return self._request(operations.CLOSE_WINDOWS, query={"window": window})

    def make_token(self, asked: shapes.MakeToken) -> shapes.JoinToken:
        """Create a token for `thirdvote join`."""
        return self._request(operations.MAKE_TOKEN, body=asked)

    def close_token(self, token_id: str) -> shapes.ClosedToken:
        """Invalidate one join token. `enrolment` lists the IDs."""
        return self._request(operations.CLOSE_TOKEN, token_id)

    def release(self, name: str, nodes: Iterable[int]) -> shapes.Released:
        """Declare that lost nodes are powered off, so that the vote can move sooner.

        If one of them is in fact running, two partitions may write to the same storage.
        """
        return self._request(operations.RELEASE, name, body=shapes.Release(nodes=tuple(nodes)))

    def name_node(self, name: str, node: int, called: str) -> shapes.Named:
        """Set the display name of a node in cluster `name`. An empty `called` removes it."""
        return self._request(
            operations.NAME_NODE, name, body=shapes.NameNode(node=node, name=called)
        )

    def set_may_be_off(
        self, name: str, node: int, allowed: bool = True, for_s: int | None = None
    ) -> shapes.MayBeOff:
        """Set whether a node of cluster `name` may be shut down without an alert.

        `for_s` limits how long the node may stay off after each shutdown.
        """
        body = shapes.SetMayBeOff(node=node, allowed=allowed, for_s=for_s)
        return self._request(operations.MAY_BE_OFF, name, body=body)

    def forget(self, name: str) -> None:
        """Remove a cluster that has no connected nodes from the list of clusters."""
        self._request(operations.FORGET, name)

    def dismiss(self, name: str) -> None:
        """End the warning about the refused nodes of a revoked or removed cluster."""
        self._request(operations.DISMISS, name)

    def forget_arbitrator(self, number: str) -> None:
        """Remove a retired arbitrator from the group's list. `number` is its `id` in the status."""
        self._request(operations.FORGET_ARBITRATOR, number)

    def test_notifications(self) -> tuple[shapes.Notified, ...]:
        """Send a test message to every notification service. Failures have `problem` set."""
        return self._request(operations.TEST_NOTIFICATIONS)

    def revoke(self, asked: shapes.Revoke) -> shapes.Revoked:
        """Revoke one certificate, or all certificates of a cluster."""
        return self._request(operations.REVOKE, body=asked)

    def _request(
        self,
        operation: Operation[T],
        path_argument: str = "",
        *,
        query: Mapping[str, Any] | None = None,
        body: Any = None,
    ) -> T:
        """Perform an operation. `path_argument` replaces the placeholder in its path."""
        encoded_body = None if body is None else json.dumps(to_json(body))
        with closing(self._create_connection()) as connection, self._convert_errors():
            target = self._build_target(operation, path_argument, query)
            connection.request(operation.method, target, encoded_body, self._headers)
            payload: Any = json.loads(self._get_response(connection).read())
        return payload if operation.response is None else from_json(operation.response, payload)

    def _read_stream(self, last_event_id: str) -> Iterator[tuple[str, Change]]:
        """Yield the messages of one connection, each with the event ID from which to resume."""
        operation = operations.STREAM
        headers = dict(self._headers)
        if last_event_id:
            headers["Last-Event-ID"] = last_event_id
        with closing(self._create_connection()) as connection, self._convert_errors():
            connection.request(operation.method, self._build_target(operation), None, headers)
            for fields in _parse_server_sent_events(self._get_response(connection)):
                last_event_id = fields.get("id", last_event_id)
                if fields.get("event") in operation.events:
                    model = operation.events[fields["event"]]
                    yield last_event_id, from_json(model, json.loads(fields["data"]))

    def _build_target(
        self,
        operation: AnyOperation,
        path_argument: str = "",
        query: Mapping[str, Any] | None = None,
    ) -> str:
        """Return the path and query string of a request. Parameters that are None are omitted."""
        route = re.sub(r"{\w+}", lambda _: _quote_segment(path_argument), operation.path)
        path = self._base_path + PREFIX + route
        parameters = {key: value for key, value in (query or {}).items() if value is not None}
        query_string = urlencode(parameters, doseq=True)
        return f"{path}?{query_string}" if query_string else path

    def _create_connection(self) -> HTTPConnection:
        if self._tls_context is None:
            return HTTPConnection(self._host, self._port, timeout=self._timeout_s)
        return _PinnedNameConnection(
            self._host, self._port, timeout=self._timeout_s, context=self._tls_context
        )

    def _get_response(self, connection: HTTPConnection) -> HTTPResponse:
        response = connection.getresponse()
        if response.status != 200:
            raise self._read_error(response)
        return response

    def _read_error(self, response: HTTPResponse) -> UserError:
        body = response.read()
        try:
            problem = from_json(shapes.Problem, json.loads(body))
        except (ValueError, UserError):
            # Both the dashboard and reverse proxies respond like this to HTTP on an HTTPS port.
            demands_https = response.status == 400 and b"HTTPS" in body
            if demands_https and self._tls_context is None:
                return UserError(
                    f"the dashboard at {self._host} speaks HTTPS only",
                    "write https:// in its address, "
                    "and set ca to the file pki/ca.crt from the arbitrator's data directory",
                )
            return UserError(
                f"{self._host} answers with {response.status} {response.reason}",
                "check the address of the dashboard",
            )
        error_class = _ERRORS_BY_STATUS.get(problem.status, UserError)
        return error_class(problem.detail, problem.hint)

    @contextmanager
    def _convert_errors(self) -> Iterator[None]:
        try:
            yield
        except ssl.SSLCertVerificationError as error:
            raise UserError(
                f"the certificate of {self._host} is not trusted ({error.verify_message})",
                "set ca to the file pki/ca.crt from the arbitrator's data directory",
            ) from None
        except ssl.SSLError as error:
            reason = (error.reason or str(error)).lower().replace("_", " ")
            raise UserError(
                f"no TLS connection to the dashboard at {self._host} is possible ({reason})",
                "where only its own host can open the dashboard, the address begins with http://",
            ) from None
        except (OSError, HTTPException, ValueError) as error:
            reason = describe_error(error) or type(error).__name__.lower()
            raise UserError(
                f"the dashboard at {self._host} does not answer ({reason})",
                "check that the dashboard is enabled, and that the port is correct",
            ) from None


class _PinnedNameConnection(HTTPSConnection):
    """An HTTPS connection that expects `SERVER_NAME` if its context checks no host name.

    The arbitrator's CA also issues the nodes' certificates, which must not be accepted as the
    server's.
    """

    def __init__(
        self, host: str, port: int | None, timeout: float, context: ssl.SSLContext
    ) -> None:
        super().__init__(host, port, timeout=timeout, context=context)
        self._tls_context = context

    def connect(self) -> None:
        if self._tls_context.check_hostname:
            super().connect()
            return
        HTTPConnection.connect(self)
        self.sock = self._tls_context.wrap_socket(self.sock, server_hostname=SERVER_NAME)
        if not _is_for_arbitrator(self.sock.getpeercert()):
            self.close()
            error = ssl.SSLCertVerificationError()
            error.verify_message = "it is not an arbitrator's certificate"
            raise error


def _is_for_arbitrator(certificate: Any) -> bool:
    """Compare names as OpenSSL does: DNS names override common names, and case is ignored."""
    dns_names = [value for kind, value in certificate.get("subjectAltName", ()) if kind == "DNS"]
    attributes = [attribute for rdn in certificate["subject"] for attribute in rdn]
    common_names = [value for kind, value in attributes if kind == "commonName"]
    return SERVER_NAME.lower() in map(str.lower, dns_names or common_names)


def _create_tls_context(ca: str | None) -> ssl.SSLContext:
    with convert_os_error(
        f"{ca} cannot be used as a certificate authority", "name a file in PEM format"
    ):
        context = create_verifying_context(ca)
    # `ssl` represents a subject as a tuple of RDNs, each a tuple of (type, value) pairs.
    arbitrator_ca_subject = ((("commonName", AUTHORITY_NAME),),)
    trusted_subjects = [authority["subject"] for authority in context.get_ca_certs()]
    # OpenSSL 4 refuses to check a name with a space, so `_PinnedNameConnection` does that.
    context.check_hostname = arbitrator_ca_subject not in trusted_subjects
    return context


def _parse_server_sent_events(lines: Iterable[bytes]) -> Iterator[dict[str, str]]:
    """Yield the fields of each event. A line without a field name ends an event."""
    fields: dict[str, str] = {}
    for line in lines:
        name, _, value = line.decode().rstrip("\n").partition(": ")
        if name:
            fields[name] = value
        else:
            yield fields
            fields = {}


def _quote_segment(name: str) -> str:
    """Encode a name as a URL path segment."""
    # These would be interpreted as relative paths.
    if name in (".", ".."):
        name = name.replace(".", r"\x2e")
    return quote(name, safe="")


def _format_time(value: Time | None) -> str | None:
    return value.isoformat() if isinstance(value, datetime) else value
