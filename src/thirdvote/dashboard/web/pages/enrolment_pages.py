"""Serve the pages for connecting a cluster and for certificates."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from functools import partial

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from thirdvote.api.codec import from_json
from thirdvote.api.shapes import ClusterView, Enrolment, Notified
from thirdvote.certificates import inventory, paths
from thirdvote.core.model.reasons import ReasonCode
from thirdvote.dashboard.context import DashboardContext, await_or_default, get_session
from thirdvote.dashboard.notify.queue.outbox import load_delivery_states
from thirdvote.dashboard.state.enrolment_progress import EnrolmentProgress
from thirdvote.dashboard.web.pages import certificate_list, lists, rendering
from thirdvote.errors import UserError


class EnrolmentPages:
    """The request handlers of both pages."""

    def __init__(self, context: DashboardContext) -> None:
        self._context = context
        self._render = partial(rendering.render_page, context)

    def routes(self) -> list[Route]:
        return [
            Route("/certificates", self.show_certificates),
            Route("/enrol", self.show_enrolment),
        ]

    async def show_certificates(self, request: Request) -> Response:
        status = self._context.live_state.status
        problem = ""
        try:
            certificates = await self._context.certificates.read(self._context.arbitrator)
        except UserError:
            certificates = ()
            problem = "the arbitrator does not answer. Its log says why"
        try:
            issued = await asyncio.to_thread(
                inventory.load, paths.pki_layout(self._context.data).path
            )
        except UserError as error:
            issued = []
            problem = error.with_hint
        warnings = () if status is None else status.certificates.warnings
        listed = self._context.live_state.all_clusters
        now = datetime.now(UTC)
        rows = certificate_list.certificate_rows(certificates, warnings, now, issued, listed)
        cluster_rows = [row for row in rows if row.cluster is not None]
        search = request.query_params.get("q", "").strip()[: lists.MAX_QUERY_LENGTH]
        matches = certificate_list.filter_certificates(cluster_rows, search)
        shown = matches[: certificate_list.CERTIFICATES_PER_PAGE]
        refused = () if status is None else status.refused
        expired = [peer for peer in refused if peer.why == ReasonCode.CERTIFICATE_EXPIRED]
        headline = certificate_list.certificates_headline(rows, expired)
        return self._render(
            request,
            "certificates.html",
            "/settings",
            headline="The certificates cannot be checked" if problem else headline,
            arbitrator_rows=[row for row in rows if row.cluster is None],
            expired_rejections=expired,
            rows=shown,
            revocable=certificate_list.find_revocation_offers(shown, listed),
            match_count=len(matches),
            total=len(cluster_rows),
            text=search,
            problem=problem,
        )

    async def show_enrolment(self, request: Request) -> Response:
        session = get_session(request)
        progress = None if session is None else session.enrolment
        is_following = progress is not None and progress.is_open
        may_skip = rendering.REFRESH_HEADER in request.headers and not is_following
        enrolment = Enrolment()
        problem = ""
        try:
            # Otherwise an open tab would keep restarting the idle enrolment process.
            if may_skip and await self._context.arbitrator.enrolment_is_idle():
                return rendering.unchanged_response(request)
            response = await self._context.enrolment.request({"command": "status"})
            enrolment = from_json(Enrolment, response["status"])
        except UserError:
            state = "disabled or is not responding. The arbitrator's log says more"
            if self._context.is_enrolment_off:
                state = "turned off. To turn it on, set `enroll-https` or `enroll-ssh`"
            problem = f"clusters cannot be connected now, because enrolment is {state}"

        endpoint = enrolment.ssh or enrolment.https
        windows = () if endpoint is None else endpoint.windows
        if session is not None and progress is not None and not problem:
            progress.update(windows)
            # An open tab shows how the enrolment ended, but a new visit starts afresh.
            has_ended = progress.is_announced or not progress.is_open
            if has_ended and rendering.is_navigation(request):
                session.enrolment = None
                progress = None

        connected = None
        if progress is not None:
            connected = await self._find_connected(progress)
            progress.is_announced = connected is not None
        opened = None
        if progress is not None and progress.is_open:
            own_number = progress.opened.window.window
            windows = tuple(window for window in windows if window.window != own_number)
            opened = progress.opened if connected is None else None
        return self._render(
            request,
            "enrol.html",
            "/settings",
            ssh=enrolment.ssh,
            https=enrolment.https,
            opened=opened,
            other_windows=windows,
            tokens=() if enrolment.https is None else enrolment.https.tokens,
            problem=problem,
            progress=progress,
            connected=connected,
            notification_targets=await load_notification_targets(self._context),
        )

    async def _find_connected(self, progress: EnrolmentProgress) -> ClusterView | None:
        enrolled = {}
        if progress.is_outcome_unknown:
            pki_dir = paths.pki_layout(self._context.data).path
            enrolled = await asyncio.to_thread(inventory.load_enrolled, pki_dir)
        return progress.find_connected(self._context.live_state.clusters, enrolled)


async def load_notification_targets(context: DashboardContext) -> tuple[Notified, ...]:
    """Return the state of each notification target, or () if the settings are unreadable."""
    return await await_or_default(asyncio.to_thread(load_delivery_states, context.settings), ())
