"""A small SVG status badge for a cluster, to embed in Proxmox VE's notes or in a wiki.

Anyone who can read those notes sees the badge's URL, so the URL has a key that grants access to
this one image. The key is derived from the read token, so `thirdvote dashboard token --new` revokes
it.
"""

from __future__ import annotations

import hmac
import time
from datetime import datetime
from http import HTTPStatus
from urllib.parse import urlsplit

from markupsafe import Markup
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from thirdvote.api.shapes import ClusterView, Health
from thirdvote.common.system.formatting import display_width, get_zone_suffix, truncate_middle
from thirdvote.core.portable.parsing import is_loopback
from thirdvote.dashboard.access.credentials import secrets_match
from thirdvote.dashboard.names import cluster_key, cluster_path, resolve_cluster_key, truncate
from thirdvote.dashboard.state.live_state import LiveState
from thirdvote.dashboard.web.auth import Authenticator
from thirdvote.dashboard.web.auth_middleware import BADGE_PREFIX
from thirdvote.dashboard.web.pages.rendering import HEALTH_WORDS
from thirdvote.dashboard.web.pages.svg import element
from thirdvote.errors import UserError
from thirdvote.explain.phrases.node_commands import ADDRESS_PLACEHOLDER
from thirdvote.explain.plan.risks import assess_outlook

# 128 bits, in hexadecimal.
KEY_DIGITS = 32

# Other sites may embed the image, and must fetch it afresh each time.
HEADERS = {"Cross-Origin-Resource-Policy": "cross-origin", "Cache-Control": "no-store"}

COLOURS = {Health.GOOD: "#08705f", Health.ODD: "#8a5200", Health.BAD: "#b4261c", None: "#5c646b"}
# A tick, an exclamation mark, a cross, and a dash for an unknown state.
ICON_PATHS = {
    Health.GOOD: "m6 13 5 5 9-10",
    Health.ODD: "M13 5v10m0 4v2",
    Health.BAD: "m7 7 12 12m0-12L7 19",
    None: "M7 13h12",
}

MAX_TEXT_LENGTH = 64
# The approximate width of a character in the second line, in pixels.
CHAR_WIDTH = 7.0
# The title is larger and bold.
TITLE_WIDTH_RATIO = 1.15
HEIGHT = 44
TEXT_X = 40


def derive_key(token: str, cluster: str) -> str:
    """Derive the key of a cluster's badge from the read token."""
    message = f"badge {cluster}".encode("utf-8", "surrogatepass")
    return hmac.new(token.encode(), message, "sha256").hexdigest()[:KEY_DIGITS]


def build_markdown(dashboard_url: str, token: str, cluster: str) -> str | None:
    """Return Markdown that shows the badge and links to the cluster's page.

    Return None if there is no token, or if browsers could not load the image from
    `dashboard_url`: an HTTPS page blocks HTTP images, and other computers cannot reach this
    host's loopback address.
    """
    url = urlsplit(dashboard_url)
    if not token or url.scheme != "https":
        return None
    if is_loopback(url.hostname or "") or url.netloc.startswith(ADDRESS_PLACEHOLDER):
        return None
    base_url = dashboard_url.rstrip("/")
    image_url = (
        f"{base_url}{BADGE_PREFIX}{cluster_key(cluster)}.svg?key={derive_key(token, cluster)}"
    )
    # The alternative text leads to the dashboard, where the user can trust its certificate.
    return (
        "[![no picture? Click here once, and trust the arbitrator's certificate]"
        f"({image_url})]({base_url}{cluster_path(cluster)})"
    )


def draw(title: str, text: str, health: Health | None) -> Markup:
    """Draw a badge with two lines of text. `health` is None if the state is unknown.

    It uses attributes instead of CSS, so that it looks the same on every page and in dark themes.
    """
    colour = COLOURS[health]
    text_columns = max(display_width(text), TITLE_WIDTH_RATIO * display_width(title))
    width = round(TEXT_X + 14 + CHAR_WIDTH * text_columns)
    font = {"font_family": "system-ui, 'Segoe UI', Roboto, 'Liberation Sans', sans-serif"}
    return element(
        "svg",
        element("title", f"{title}: {text}"),
        element(
            "rect",
            x=0.5,
            y=0.5,
            width=width - 1.0,
            height=HEIGHT - 1.0,
            rx=7.0,
            fill="#fffefc",
            stroke="#c4c0b5",
        ),
        element(
            "path",
            d=ICON_PATHS[health],
            transform="translate(7 9)",
            fill="none",
            stroke=colour,
            stroke_width=3.0,
            stroke_linecap="round",
        ),
        element(
            "text",
            title,
            x=float(TEXT_X),
            y=19.0,
            fill=colour,
            font_size=14.0,
            font_weight="bold",
            **font,
        ),
        element("text", text, x=float(TEXT_X), y=35.0, fill="#5c646b", font_size=12.0, **font),
        xmlns="http://www.w3.org/2000/svg",
        width=float(width),
        height=float(HEIGHT),
        viewBox=f"0 0 {width} {HEIGHT}",
        role="img",
    )


def draw_cluster(state: LiveState, cluster: str, now: float) -> Markup:
    """Draw the badge for a cluster's current state, stamped with the Unix time `now`."""
    name = truncate(cluster, 32)
    timestamp = f" · {datetime.fromtimestamp(now):%H:%M}{get_zone_suffix()}"
    view = state.clusters.get(cluster)
    if state.fresh_status is None:
        return draw(
            name, f"its state is not known: the arbitrator does not answer{timestamp}", None
        )
    if view is None:
        return draw(name, f"not connected to the arbitrator{timestamp}", None)
    health = view.condition.health
    summary = truncate_middle(_summarize(view), MAX_TEXT_LENGTH)
    return draw(f"{name}: {HEALTH_WORDS[health]}", f"{summary}{timestamp}", health)


def _summarize(view: ClusterView) -> str:
    condition = view.condition
    if condition.health is not Health.GOOD or view.cluster is None or condition.problems:
        return condition.sentence
    outlook = assess_outlook(view.cluster)
    if outlook.obstacle:
        return outlook.obstacle.summary.replace("`", "")
    if condition.may_fail is None:
        return condition.sentence
    if condition.may_fail == 1 and len(condition.partitions[0].nodes) == 2:
        return outlook.describe_share(1, node_count=2)
    return outlook.describe_tolerance(condition.may_fail)


def svg_response(image: Markup) -> Response:
    """Wrap a badge in an HTTP response."""
    return Response(str(image), headers=HEADERS, media_type="image/svg+xml")


def badge_route(state: LiveState, authenticator: Authenticator) -> Route:
    """Return the route that serves badges. It checks the key itself, and needs no login."""

    async def serve_badge(request: Request) -> Response:
        path_key = request.path_params["key"]
        try:
            token = authenticator.credentials.token
        except UserError as error:
            authenticator.warn_once("pictures for other pages cannot be shown", error)
            token = ""
        cluster = resolve_cluster_key(path_key, state.all_clusters) or path_key
        # The 404 response does not reveal whether the cluster exists.
        if not token or not secrets_match(
            derive_key(token, cluster), request.query_params.get("key", "")
        ):
            return PlainTextResponse("there is no such picture\n", HTTPStatus.NOT_FOUND)
        return svg_response(draw_cluster(state, cluster, time.time()))

    return Route(f"{BADGE_PREFIX}{{key:path}}.svg", serve_badge)
