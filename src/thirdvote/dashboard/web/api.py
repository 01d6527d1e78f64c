"""Serve the HTTP API: parse requests, call the handlers, and encode the responses.

The operations and their parameters are declared in `thirdvote.api`. The read operations are
implemented here, and the write operations in `actions`.
"""

from __future__ import annotations

import asyncio
import json
import re
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from functools import cache
from hashlib import blake2b
from http import HTTPStatus
from itertools import islice
from typing import Any, TypeVar
from urllib.parse import unquote

from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import BaseRoute, Match, Route
from starlette.types import Receive, Scope, Send

from thirdvote.api import operations
from thirdvote.api.codec import from_json
from thirdvote.api.operations import (
    MAX_TEXT_LENGTH,
    PREFIX,
    AnyOperation,
    Format,
    Location,
    Parameter,
)
from thirdvote.api.schema import PROBLEM_MEDIA_TYPE, STREAM_MEDIA_TYPE, build_openapi_document
from thirdvote.api.shapes import (
    Certificate,
    ClusterPage,
    ClusterView,
    Enrolment,
    EventPage,
    Notified,
    Problem,
    RoundTrip,
    Status,
)
from thirdvote.common.children.child_process import EventReporter
from thirdvote.common.system.formatting import format_iso_ms
from thirdvote.common.system.tracebacks import report_exception
from thirdvote.core.model.node_names import names_by_id
from thirdvote.core.portable.json_encoding import encode_model
from thirdvote.dashboard.context import DashboardContext, get_principal
from thirdvote.dashboard.notify.queue.outbox import load_delivery_states
from thirdvote.dashboard.state.change_feed import ChangeFeed
from thirdvote.dashboard.state.store_file import EventQuery
from thirdvote.dashboard.web.actions import ACTIONS, Action, ActionHandlers
from thirdvote.errors import NotFound, TransientError, UsageError, UserError
from thirdvote.explain.plan.plan_json import plan_to_json
from thirdvote.explain.plan.quorum import model_with_outlook

T = TypeVar("T")

# An operation's parameters by name, `principal`, and `body` if the operation has one.
Arguments = Mapping[str, Any]

# Returns a `Response`, or a value to encode as JSON. It may raise `UserError`.
Handler = Callable[[Arguments], Awaitable[Any]]

ARBITRATOR_DOWN_TEXT = "the arbitrator does not answer"
SEE_LOG_HINT = "its log says why"

# How far back round trips go if the parameter `since` is omitted.
DEFAULT_ROUND_TRIP_WINDOW_S = 86_400.0


def routes(context: DashboardContext) -> list[BaseRoute]:
    """Return a route for each API path, and a fallback for unknown paths under `/api/`."""
    action_handlers = ActionHandlers(context)
    table: list[tuple[AnyOperation, Handler]] = list(ReadHandlers(context).table())
    for action in ACTIONS:
        table.append((action.operation, _bind_action(action_handlers, action)))

    @cache
    def build_document() -> dict[str, Any]:
        return build_openapi_document([operation for operation, _ in table])

    async def openapi(_: Arguments) -> dict[str, Any]:
        return build_document()

    table.append((operations.OPENAPI_DOCUMENT, openapi))

    methods_by_path: dict[str, dict[str, tuple[AnyOperation, Handler]]] = {}
    for operation, handler in table:
        methods_by_path.setdefault(operation.path, {})[operation.method] = (operation, handler)
    api_routes: list[BaseRoute] = [
        RawPathRoute(PREFIX + path, Endpoint(context.report, methods_by_path[path]))
        for path in sorted(methods_by_path)
    ]
    not_found = problem_response(
        HTTPStatus.NOT_FOUND,
        "there is nothing at this path",
        f"{PREFIX}/openapi.json lists everything that there is",
    )
    return [*api_routes, Route("/api/{rest:path}", not_found)]


def _bind_action(actions: ActionHandlers, action: Action) -> Handler:
    return lambda arguments: action.handler(actions, **arguments)


class ReadHandlers:
    """The handlers of read operations, which use the live state, history or a control socket."""

    def __init__(self, context: DashboardContext) -> None:
        self._context = context
        self._feed = ChangeFeed(context.live_state)
        self._plan_lock = asyncio.Lock()

    def table(self) -> tuple[tuple[AnyOperation, Handler], ...]:
        return (
            (operations.STATUS, self.status),
            (operations.CLUSTERS, self.clusters),
            (operations.CLUSTER, self.cluster),
            (operations.PLAN, self.plan),
            (operations.ROUND_TRIPS, self.round_trips),
            (operations.EVENTS, self.events),
            (operations.CERTIFICATES, self.certificates),
            (operations.ENROLMENT, self.enrolment),
            (operations.NOTIFICATIONS, self.notifications),
            (operations.STREAM, self.stream),
        )

    async def status(self, _: Arguments) -> Status:
        status = self._context.live_state.fresh_status
        if status is None:
            raise UserError(ARBITRATOR_DOWN_TEXT, SEE_LOG_HINT)
        return status

    async def clusters(self, arguments: Arguments) -> ClusterPage:
        live_state = self._context.live_state
        # Right after startup, an empty list would wrongly suggest that there are no clusters.
        if not live_state.has_full_snapshot or live_state.answered_at is None:
            raise UserError(ARBITRATOR_DOWN_TEXT, SEE_LOG_HINT)

        live_state.expire_answers()
        after = arguments["after"]
        healths = arguments["health"]
        views = (
            view for name, view in live_state.all_clusters.items() if after is None or name > after
        )
        matches = (view for view in views if not healths or view.condition.health in healths)
        page = tuple(islice(matches, arguments["limit"]))
        has_more = next(matches, None) is not None
        return ClusterPage(clusters=page, next=page[-1].name if has_more else None)

    async def cluster(self, arguments: Arguments) -> ClusterView:
        self._context.live_state.expire_answers()
        view = self._context.live_state.all_clusters.get(arguments["cluster"])
        if view is None:
            raise NotFound("there is no such cluster", f"{PREFIX}/clusters lists all clusters")
        return view

    async def plan(self, arguments: Arguments) -> dict[str, Any]:
        """Compute plans one at a time, in a thread: a large cluster takes a second."""
        async with self._plan_lock:
            return await asyncio.to_thread(_compute_plan, await self.cluster(arguments))

    async def round_trips(self, arguments: Arguments) -> tuple[RoundTrip, ...]:
        name = (await self.cluster(arguments)).name
        now = time.time()
        since = arguments["since"] or format_iso_ms(now - DEFAULT_ROUND_TRIP_WINDOW_S)
        until = arguments["until"] or format_iso_ms(now)
        return await self._context.history.round_trips(name, since, until, arguments["points"])

    async def events(self, arguments: Arguments) -> EventPage:
        names = ("cluster", "node", "since", "until", "level", "before", "limit")
        query = EventQuery(
            **{name: arguments[name] for name in names},
            kinds=frozenset(arguments["event"]),
            text=arguments["text"] or "",
        )
        return await self._context.history.events(query)

    async def certificates(self, _: Arguments) -> tuple[Certificate, ...]:
        return await _redact_error(
            self._context.certificates.read(self._context.arbitrator), ARBITRATOR_DOWN_TEXT
        )

    async def enrolment(self, _: Arguments) -> Enrolment:
        response = await _redact_error(
            self._context.enrolment.request({"command": "status"}), "the enrolment does not answer"
        )
        return from_json(Enrolment, response["status"])

    async def notifications(self, arguments: Arguments) -> tuple[Notified, ...]:
        loading = asyncio.to_thread(load_delivery_states, self._context.settings)
        states = await _redact_error(loading, "the state of notifications cannot be read")
        return states if arguments["principal"].may_act else tuple(map(_hide_causes, states))

    async def stream(self, arguments: Arguments) -> StreamingResponse:
        headers = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}
        # A reconnecting browser sends this header, which overrides `after` in the original URL.
        last_event_id = arguments["Last-Event-ID"] or ""
        after = (
            int(last_event_id) if re.fullmatch("[0-9]{1,18}", last_event_id) else arguments["after"]
        )
        return StreamingResponse(
            self._feed.read(after, arguments["begin"] is operations.Begin.STATE),
            headers=headers,
            media_type=STREAM_MEDIA_TYPE,
        )


async def _redact_error(awaitable: Awaitable[T], message: str) -> T:
    """Replace any `UserError` with a generic one, because its text may reveal local paths."""
    try:
        return await awaitable
    except UserError:
        raise UserError(message, SEE_LOG_HINT) from None


def _hide_causes(state: Notified) -> Notified:
    """Replace a target's errors, because a server's reply can name recipients and hosts."""
    return replace(
        state,
        problem=state.problem and "sending has failed. An administrator can see why",
        dropped=state.dropped and "messages were dropped. An administrator can see why",
    )


def _compute_plan(view: ClusterView) -> dict[str, Any]:
    if view.cluster is None:
        raise NotFound(
            "no plan can be made: no node of the cluster is connected",
            "ask again when a node is connected",
        )
    try:
        setup, state = model_with_outlook(view.cluster)
    except UserError as error:
        raise NotFound(str(error), error.hint) from None
    return plan_to_json(setup, state, names_by_id(view.names))


class RawPathRoute(Route):
    """A route that matches the undecoded path, so that %2F in a cluster name is no separator."""

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        if scope["type"] != "http" or not scope["path"].startswith(PREFIX):
            return Match.NONE, {}
        # Older servers include the query string in `raw_path`.
        raw_path = scope["raw_path"].partition(b"?")[0]
        return super().matches({**scope, "path": raw_path.decode("latin-1")})


class Endpoint:
    """The ASGI application for one path. It reports errors as RFC 9457 problem details."""

    def __init__(
        self, report: EventReporter, operations: Mapping[str, tuple[AnyOperation, Handler]]
    ) -> None:
        self._report = report
        self._operations = operations

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        response = await self._handle(Request(scope, receive))
        await response(scope, receive, send)

    async def _handle(self, request: Request) -> Response:
        method = "GET" if request.method == "HEAD" else request.method
        if method not in self._operations:
            allowed = ", ".join(sorted(self._operations))
            return problem_response(
                HTTPStatus.METHOD_NOT_ALLOWED,
                f"{method} is not possible here",
                f"use {allowed}",
                {"Allow": allowed},
            )
        operation, handler = self._operations[method]
        try:
            arguments = parse_arguments(
                operation, request.path_params, request.query_params.multi_items(), request.headers
            )
            arguments["principal"] = get_principal(request)
            if operation.method != "GET":
                arguments |= _parse_body(operation, await request.body())
            result = await handler(arguments)
        except UserError as error:
            return problem_response(_error_status(operation, error), str(error), error.hint)
        except Exception as error:
            # Internal details go to the log, not to the client.
            self._report.error(f"{operation.path}: {report_exception(error)}")
            return problem_response(
                HTTPStatus.INTERNAL_SERVER_ERROR,
                "a fault of the program",
                "please report it, with the arbitrator's log",
            )
        return result if isinstance(result, Response) else _json_response(request, result)


def _error_status(operation: AnyOperation, error: UserError) -> HTTPStatus:
    if isinstance(error, UsageError):
        return HTTPStatus.BAD_REQUEST
    if isinstance(error, NotFound):
        return HTTPStatus.NOT_FOUND
    # A 503 invites a retry, which is pointless for a write that was rejected.
    is_rejected_write = operation.method != "GET" and not isinstance(error, TransientError)
    return HTTPStatus.CONFLICT if is_rejected_write else HTTPStatus.SERVICE_UNAVAILABLE


def problem_response(
    status: HTTPStatus, detail: str, hint: str | None, headers: Mapping[str, str] | None = None
) -> Response:
    """Return an error response with RFC 9457 problem details."""
    details = Problem(
        type="about:blank", title=status.phrase, status=status, detail=detail, hint=hint or None
    )
    return Response(_encode_json(details), status, headers, PROBLEM_MEDIA_TYPE)


def _json_response(request: Request, value: Any) -> Response:
    """Return `value` as JSON, or 304 Not Modified if the client has a matching ETag."""
    body = _encode_json(value)
    etag = f'"{blake2b(body, digest_size=12).hexdigest()}"'
    headers = {"ETag": etag, "Cache-Control": "private, no-cache"}
    if etag in request.headers.get("If-None-Match", ""):
        return Response(None, HTTPStatus.NOT_MODIFIED, headers)
    return Response(body, headers=headers, media_type="application/json")


def _encode_json(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":"), default=encode_model).encode()


# Clients would resolve the cluster names "." and ".." as path segments, so they are escaped. No
# other name is displayed like these escapes.
ESCAPED_DOT_NAMES = {r"\x2e": ".", r"\x2e\x2e": ".."}


def _parse_body(operation: AnyOperation, body: bytes) -> dict[str, Any]:
    """Return the decoded `body` argument, if the operation has one, or raise `UsageError`."""
    if operation.body is None:
        return {}
    try:
        return {"body": from_json(operation.body, json.loads(body))}
    except (UserError, ValueError, RecursionError) as error:
        message = str(error) if isinstance(error, UserError) else "the request is not JSON"
        raise UsageError(
            message, f"send a {operation.body.__name__}, as {PREFIX}/openapi.json describes it"
        ) from None


def parse_arguments(
    operation: AnyOperation,
    path: Mapping[str, str],
    query: Iterable[tuple[str, str]],
    headers: Mapping[str, str],
) -> dict[str, Any]:
    """Return all of the operation's parameters by name, validated and with defaults filled in.

    The values in `path` must still be percent-encoded.

    Raises:
        UsageError: If a parameter is unknown or invalid.
    """
    query_values: dict[str, list[str]] = {}
    for name, text in query:
        query_values.setdefault(name, []).append(text)
    declared = {parameter.name: parameter for parameter in operation.get_parameters(Location.QUERY)}
    unknown = query_values.keys() - declared.keys()
    if unknown:
        raise UsageError(
            f"there is no parameter {next(iter(unknown))!r:.80}",
            f"{operation.name} has {', '.join(declared) or 'none'}",
        )

    arguments = {}
    for parameter in operation.get_parameters(Location.PATH):
        arguments[parameter.name] = _parse_value(
            parameter, _decode_path_segment(path[parameter.name])
        )
    for name, parameter in declared.items():
        arguments[name] = _parse_query_parameter(parameter, query_values.get(name, []))
    for parameter in operation.get_parameters(Location.HEADER):
        arguments[parameter.name] = headers.get(parameter.name)
    return arguments


def _decode_path_segment(text: str) -> str:
    name = unquote(text)
    return ESCAPED_DOT_NAMES.get(name, name)


def _parse_query_parameter(parameter: Parameter, texts: list[str]) -> Any:
    if parameter.is_repeatable:
        return tuple(_parse_value(parameter, text) for text in texts)
    if not texts:
        return parameter.default
    if len(texts) > 1:
        raise UsageError(f"{parameter.name} is given {len(texts)} times", "give it once")
    return _parse_value(parameter, texts[0])


def _parse_value(parameter: Parameter, text: str) -> Any:
    if parameter.value_type is int:
        is_integer = re.fullmatch("-?[0-9]{1,18}", text) is not None
        if not is_integer or not parameter.minimum <= int(text) <= parameter.maximum:
            raise _invalid_value_error(
                parameter, text, f"a number from {parameter.minimum} to {parameter.maximum}"
            )
        return int(text)
    if parameter.value_type is not str:
        # Any other type is an enum.
        enum: Any = parameter.value_type
        values = {member.value: member for member in enum}
        if text not in values:
            raise _invalid_value_error(parameter, text, f"one of {', '.join(values)}")
        return values[text]
    if not 0 < len(text) <= MAX_TEXT_LENGTH:
        raise _invalid_value_error(parameter, text, f"a text of 1 to {MAX_TEXT_LENGTH} characters")
    if parameter.format is Format.TIME:
        return _parse_time(parameter, text)
    if parameter.format is Format.WORD and not re.fullmatch(parameter.format.value, text):
        raise _invalid_value_error(parameter, text, "a word of lower-case letters and hyphens")
    return text


def _parse_time(parameter: Parameter, text: str) -> str:
    """Validate a time and convert it to UTC, so that it sorts as text like those in the history."""
    try:
        at = datetime.fromisoformat(text.upper())
        if at.tzinfo is None:
            raise ValueError
        return at.astimezone(UTC).isoformat(timespec="milliseconds")
    except (ValueError, OverflowError):
        raise _invalid_value_error(
            parameter,
            text,
            "a time with its offset, like 2026-01-31T12:00:00Z (write + as %2B in a URL)",
        ) from None


def _invalid_value_error(parameter: Parameter, text: str, expected: str) -> UsageError:
    return UsageError(f"{parameter.name} is {text!r:.80}", f"it takes {expected}")
