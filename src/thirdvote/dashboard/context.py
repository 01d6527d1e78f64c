"""The objects that all dashboard services share, and small helpers for request handlers."""

from __future__ import annotations

from collections.abc import Awaitable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar
from urllib.parse import parse_qsl

from thirdvote.common.children.child_process import EventReporter
from thirdvote.common.children.dashboard_settings import DashboardSettings
from thirdvote.core.settings import ENROLMENT_SOCKET, ENROLMENT_TIMEOUT_S, OFF
from thirdvote.dashboard.state.arbitrator_client import (
    ArbitratorClient,
    AsyncControlClient,
    CertificateCache,
)
from thirdvote.dashboard.state.event_counters import EventCounters
from thirdvote.dashboard.state.live_state import LiveState
from thirdvote.dashboard.state.store import Store
from thirdvote.errors import UserError

# This module is always loaded, but Starlette is not until the first HTTP connection.
if TYPE_CHECKING:
    from starlette.requests import Request

    from thirdvote.dashboard.access.credentials import Session

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class HeartbeatResult:
    """The outcome of the latest request to a heartbeat URL."""

    # A Unix time.
    requested_at: float
    # Empty if the request succeeded.
    error: str
    consecutive_failures: int


@dataclass(frozen=True, slots=True)
class DashboardContext:
    """The settings, shared state and control clients of the dashboard process."""

    settings: DashboardSettings
    live_state: LiveState
    history: Store
    report: EventReporter
    counters: EventCounters
    certificates: CertificateCache = field(default_factory=CertificateCache)
    # The latest result for each heartbeat URL. It is not stored, to spare the disk.
    heartbeat_results: dict[str, HeartbeatResult] = field(default_factory=dict)

    @property
    def data(self) -> Path:
        return Path(self.settings.data)

    @property
    def arbitrator(self) -> ArbitratorClient:
        return ArbitratorClient(Path(self.settings.control))

    @property
    def is_enrolment_off(self) -> bool:
        return self.settings.enroll_ssh == self.settings.enroll_https == OFF

    @property
    def enrolment(self) -> AsyncControlClient:
        return AsyncControlClient(self.data / ENROLMENT_SOCKET, ENROLMENT_TIMEOUT_S)


@dataclass(frozen=True, slots=True)
class Principal:
    """The sender of a request, and their permissions."""

    # For the log: the user name from a trusted proxy, or a description of the sender.
    name: str = ""
    address: str = ""
    may_read: bool = False
    # Whether the sender may make changes.
    may_act: bool = False
    # The session's CSRF token, a hidden field of every form. Empty without a session.
    csrf: str = ""
    # False while no password is set. The login page then explains how to set one.
    can_log_in: bool = False
    # Whether the sender has no session, but a valid read cookie from a login or the read-only link.
    has_read_only_login: bool = False
    # The demo refuses changes to the settings, so the pages do not offer them.
    is_demo_visitor: bool = False


def get_principal(request: Request) -> Principal:
    """Return the principal that `AuthMiddleware` stored, or one without any permissions."""
    principal: Principal = request.scope.get("state", {}).get("principal", Principal())
    return principal


def get_session(request: Request) -> Session | None:
    """Return the request's login session, or None if the sender is not logged in."""
    session: Session | None = request.scope.get("state", {}).get("session")
    return session


async def read_form(request: Request) -> dict[str, str]:
    """Return the fields of a URL-encoded form. If a field is repeated, its last value is used."""
    body = await request.body()
    return dict(parse_qsl(body.decode("latin-1"), keep_blank_values=True))


async def await_or_default(awaitable: Awaitable[T], default: T) -> T:
    """Return the result of `awaitable`, or `default` if it raises `UserError`.

    Use this where the error is already reported in the log or elsewhere on the page.
    """
    try:
        return await awaitable
    except UserError:
        return default


def safe_redirect_path(path: str) -> str:
    """Return `path` if it is a safe redirect target on this host, and "/" otherwise."""
    # Browsers treat both `//example.com` and `/\example.com` as URLs of another host.
    is_local = path.startswith("/") and not path.startswith(("//", "/\\")) and path.isprintable()
    return path if is_local else "/"
