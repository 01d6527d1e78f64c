"""Serve the manual under `/help/`, so that it is available without internet access.

Its pages are the same for every visitor, and show nothing of the arbitrator's state. They need no
login, because a user who has forgotten the password needs them too.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from http import HTTPStatus
from pathlib import Path

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

import thirdvote
from thirdvote.dashboard.web.pages.rendering import render_public

HELP_PATH = "/help"
HELP_PREFIX = f"{HELP_PATH}/"


def is_manual_path(url_path: str) -> bool:
    return url_path == HELP_PATH or url_path.startswith(HELP_PREFIX)


def manual_routes() -> list[Route]:
    async def show(request: Request) -> Response:
        return manual_response(request.scope["path"])

    return [Route(HELP_PATH, show), Route(HELP_PREFIX + "{name:path}", show)]


def manual_response(url_path: str) -> Response:
    """Return the page or the image at a path that `is_manual_path` accepts."""
    if url_path == HELP_PATH:
        # The links between the pages are relative, and need the slash.
        return RedirectResponse(HELP_PREFIX)
    path = _list_files().get(url_path.removeprefix(HELP_PREFIX) or "README")
    if path is None:
        return render_public("manual.html", HTTPStatus.NOT_FOUND, page=None)
    if path.suffix == ".png":
        return Response(path.read_bytes(), media_type="image/png")

    # Imported here, so that the Markdown library takes no memory until somebody opens the manual.
    from thirdvote.dashboard.web.pages.manual_markdown import load_page

    return render_public("manual.html", page=load_page(path))


@cache
def _list_files() -> Mapping[str, Path]:
    """Return the files by their name in a URL. No path is ever built from a request."""
    package = Path(thirdvote.__file__).parent
    # An installation has a copy of docs/ in the package. A checkout has the original beside src/.
    directory = package / "docs"
    if not directory.is_dir():
        directory = package.parent.parent / "docs"
    pages = {path.stem: path for path in directory.glob("*.md")}
    pages["CHANGELOG"] = directory.parent / "CHANGELOG.md"
    images = {f"images/{path.name}": path for path in directory.glob("images/*.png")}
    return pages | images
