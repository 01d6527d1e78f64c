"""The Settings page, where an administrator sets up notifications and the heartbeat.

A URL is saved only after a successful test. It is never displayed again and cannot be edited, so
nobody can redirect a stored password to another server.

A form that has failed is displayed again without its secrets. The session keeps the password of the
email form for the next attempt, but only for the same server.
"""

from __future__ import annotations

import asyncio
import hmac
import secrets
import unicodedata
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import NamedTuple
from urllib.parse import urlsplit

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

from thirdvote.api.shapes import Notified
from thirdvote.common.system.formatting import format_iso
from thirdvote.core.settings import SAVED_HEARTBEAT_FILE
from thirdvote.core.settings.options import parse_heartbeat_url
from thirdvote.dashboard import heartbeat
from thirdvote.dashboard.actions import FormResult, audit
from thirdvote.dashboard.context import DashboardContext, get_principal, get_session, read_form
from thirdvote.dashboard.credentials import Session
from thirdvote.dashboard.notify import saved_targets
from thirdvote.dashboard.notify.email_form import ENCRYPTIONS, build_email_url
from thirdvote.dashboard.notify.outbox import Outbox, send_test_to_new_url
from thirdvote.dashboard.notify.target_labels import find_service, shorten_address
from thirdvote.dashboard.notify.targets import Target, collect_targets
from thirdvote.dashboard.pages.rendering import REFRESH_HEADER, render_page, render_public
from thirdvote.dashboard.saved_urls import write_saved
from thirdvote.errors import UsageError, UserError

SETTINGS_PATH = "/settings"

# These fields are not sent back to the browser when a form fails.
SECRET_FIELDS = frozenset({"password", "url"})

Fields = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class TargetRow:
    """A line in the list of notification targets."""

    state: Notified
    service: str
    # The recipients, or a shortened address. Empty for a visitor who is not logged in.
    address: str
    # Identifies the target in its "Remove" form. Empty if it comes from the settings.
    handle: str


@dataclass(frozen=True, slots=True)
class HeartbeatRow:
    """A line in the list of heartbeat URLs."""

    host: str
    is_saved: bool
    requested_at: str | None = None
    error: str = ""


@dataclass(frozen=True, slots=True)
class FailedForm:
    """A form that is displayed again, with its error and the values that were entered."""

    name: str = ""
    error: UserError | None = None
    entered: Fields = field(default_factory=dict)
    has_kept_password: bool = False


class Form(NamedTuple):
    """One of the page's forms."""

    # Completes "admin asked to ..." in the log.
    description: str
    # Returns the notice for a success, or raises `UserError`.
    handler: Callable[[Fields], Awaitable[str]]


class SettingsPage:
    """Shows the page, and handles its forms. The hidden field `form` says which one was sent."""

    def __init__(self, context: DashboardContext) -> None:
        self._context = context
        self._settings = context.settings
        self._outbox = Outbox(context.data)
        self._write_lock = asyncio.Lock()
        self._handle_key = secrets.token_bytes(32)
        self._forms = {
            "email": Form("add an email target", self._add_email),
            "service": Form("add a notification target", self._add_service),
            "remove-target": Form("remove a notification target", self._remove_target),
            "heartbeat": Form("save the heartbeat URL", self._save_heartbeat),
            "remove-heartbeat": Form("remove the heartbeat URL", self._remove_heartbeat),
        }

    async def show(self, request: Request) -> Response:
        return await self._render(request, FailedForm(), HTTPStatus.OK)

    async def submit(self, request: Request) -> Response:
        session = get_session(request)
        # The middleware also admits the API's write token. A program that holds it must not be able
        # to silence or redirect notifications.
        if session is None:
            return render_public(
                "refused.html",
                HTTPStatus.FORBIDDEN,
                message="changing the settings requires a login with the password",
                hint="log in to the dashboard",
            )

        fields = {name: _clean_pasted(text) for name, text in (await read_form(request)).items()}
        form_name = fields.get("form", "")
        if form_name == "email":
            fields["password"] = _keep_mail_password(session, fields)
        try:
            if form_name not in self._forms:
                raise UsageError("there is no such form", "reload the page")
            form = self._forms[form_name]
            async with audit(self._context.report, get_principal(request), form.description):
                notice = await form.handler(fields)
        except UserError as error:
            values = {name: value for name, value in fields.items() if name not in SECRET_FIELDS}
            failed = FailedForm(form_name, error, values, bool(fields.get("password")))
            return await self._render(request, failed, HTTPStatus.BAD_REQUEST)
        if form_name == "email":
            session.mail_passwords = {}
        session.notices.append(FormResult(notice))
        return RedirectResponse(SETTINGS_PATH, HTTPStatus.SEE_OTHER)

    async def _add_email(self, fields: Fields) -> str:
        await self._test_and_save(build_email_url(fields))
        return "the test email was sent, and the target is saved. Check that the email has arrived"

    async def _add_service(self, fields: Fields) -> str:
        await self._test_and_save(fields.get("url", "").strip())
        return "the test message was sent, and the target is saved. Check that it has arrived"

    async def _test_and_save(self, url: str) -> None:
        """Send a test message to `url` and save it, or raise `UserError`."""
        await asyncio.to_thread(saved_targets.check_new_url, self._settings, url)
        if error := await send_test_to_new_url(self._settings, url):
            raise UserError(f"the test message could not be sent: {error}")
        async with self._write_lock:
            await asyncio.to_thread(saved_targets.add_target, self._settings, url)
        self._context.live_state.publish_targets_change()

    async def _remove_target(self, fields: Fields) -> str:
        async with self._write_lock:
            for target in await asyncio.to_thread(collect_targets, self._settings, errors=[]):
                if target.is_saved and self._get_handle(target) == fields.get("target"):
                    await asyncio.to_thread(saved_targets.remove_target, self._settings, target)
                    # If this fails, the next delivery drops the queue instead.
                    with suppress(UserError):
                        await asyncio.to_thread(self._outbox.forget, target)
                    self._context.live_state.publish_targets_change()
                    return "the target is removed"
        raise UsageError("this target is no longer in the list")

    async def _save_heartbeat(self, fields: Fields) -> str:
        try:
            url = parse_heartbeat_url(fields.get("url", "").strip())
        except ValueError as error:
            raise UsageError("this URL cannot be used", f"enter {error}") from None
        if failure := await heartbeat.send(self._context, url):
            raise UserError(f"the test request failed: {failure}")
        await asyncio.to_thread(write_saved, self._settings, SAVED_HEARTBEAT_FILE, f"{url}\n")
        # Healthchecks also confirms a request that the check's own rules make it ignore.
        return (
            "the test request succeeded, and the heartbeat URL is saved. Check that its monitor "
            "is now up"
        )

    async def _remove_heartbeat(self, fields: Fields) -> str:
        await asyncio.to_thread(write_saved, self._settings, SAVED_HEARTBEAT_FILE, "")
        return "the heartbeat URL is removed. Pause its monitor, or it will report an outage"

    def _get_handle(self, target: Target) -> str:
        # Unlike the plain hash `target.key`, this cannot be used to test guesses of a password.
        return hmac.new(self._handle_key, target.url.encode(), "sha256").hexdigest()

    async def _render(self, request: Request, failed: FailedForm, status: HTTPStatus) -> Response:
        is_logged_in = get_session(request) is not None
        return render_page(
            self._context.live_state,
            request,
            "settings.html",
            SETTINGS_PATH,
            status,
            targets=await asyncio.to_thread(self._list_targets, is_logged_in),
            heartbeats=self._list_heartbeats(),
            encryptions=ENCRYPTIONS,
            failed=failed,
            is_logged_in=is_logged_in,
            is_refresh=REFRESH_HEADER in request.headers,
        )

    def _list_targets(self, is_logged_in: bool) -> list[TargetRow]:
        """List the valid targets. Every page already shows a notice about invalid ones."""
        rows = []
        for target in collect_targets(self._settings, errors=[]):
            try:
                state = self._outbox.get_state(target)
            except UserError:
                state = Notified(name=target.name, problem="its last result cannot be read")
            handle = self._get_handle(target) if target.is_saved else ""
            address = shorten_address(target.url) if is_logged_in else ""
            rows.append(TargetRow(state, find_service(target.url), address, handle))
        return rows

    def _list_heartbeats(self) -> list[HeartbeatRow]:
        rows = []
        if self._settings.heartbeat_url:
            rows.append(self._describe_heartbeat(self._settings.heartbeat_url, is_saved=False))
        try:
            if saved_url := heartbeat.load_saved_url(self._settings):
                rows.append(self._describe_heartbeat(saved_url, is_saved=True))
        except UserError:
            rows.append(HeartbeatRow("", is_saved=True, error="the saved URL cannot be read"))
        return rows

    def _describe_heartbeat(self, url: str, is_saved: bool) -> HeartbeatRow:
        # The secret part of a heartbeat URL is its path.
        host = urlsplit(url).hostname or ""
        result = self._context.heartbeat_results.get(url)
        if result is None:
            return HeartbeatRow(host, is_saved)
        return HeartbeatRow(host, is_saved, format_iso(result.requested_at), result.error)


def _clean_pasted(text: str) -> str:
    """Replace no-break spaces and remove invisible characters, which come from copying a web page.

    No field can use them: even a mail password must be ASCII.
    """
    visible = "".join(char for char in text if unicodedata.category(char) != "Cf")
    return "".join(" " if unicodedata.category(char) == "Zs" else char for char in visible)


def _keep_mail_password(session: Session, fields: Fields) -> str:
    """Return the password for an email form, and keep it for the next attempt.

    If the field is empty, the password of the previous attempt with this server applies.
    """
    server = fields.get("server", "").strip().lower()
    password = fields.get("password", "")
    # Without a user name, the form asks for no login at all.
    if not password and fields.get("user", "").strip():
        password = session.mail_passwords.get(server, "")
    session.mail_passwords = {server: password}
    return password


def settings_routes(context: DashboardContext) -> list[Route]:
    """Return the routes of the Settings page."""
    page = SettingsPage(context)
    return [
        Route(SETTINGS_PATH, page.show, methods=["GET"]),
        Route(SETTINGS_PATH, page.submit, methods=["POST"]),
    ]
