"""Serve the manual under `/help/`, so that it is available without internet access.

Its pages are the same for every visitor, and show nothing of the arbitrator's state. They need no
login, because a user who has forgotten the password needs them too.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache, partial
from http import HTTPStatus
from pathlib import Path
from typing import Any

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route
from starlette.types import Scope

import thirdvote
from thirdvote.dashboard.web.pages.manual_search import ManualSearch, SearchBusyError
from thirdvote.dashboard.web.pages.rendering import render_public

HELP_PATH = "/help"
HELP_PREFIX = f"{HELP_PATH}/"
SEARCH_PATH = f"{HELP_PREFIX}search"

# Enough for an error message with its hint. This also bounds the work of a search.
MAX_QUERY_CHARS = 1_000


def is_manual_path(url_path: str) -> bool:
    return url_path == HELP_PATH or url_path.startswith(HELP_PREFIX)


def manual_routes() -> list[Route]:
    async def show(request: Request) -> Response:
        return await manual_response(request.scope)

    return [Route(HELP_PATH, show), Route(HELP_PREFIX + "{name:path}", show)]


async def manual_response(scope: Scope) -> Response:
    """Return the page, image or search results at a path that `is_manual_path` accepts."""
    url_path = scope["path"]
    if url_path == SEARCH_PATH:
        return await _search_response(Request(scope).query_params.get("q", "").strip())
    if url_path == HELP_PATH:
        # The links between the pages are relative, and need the slash.
        return RedirectResponse(HELP_PREFIX)
    path = _list_files().get(url_path.removeprefix(HELP_PREFIX) or "README")
    if path is None:
        return _render("manual.html", HTTPStatus.NOT_FOUND, page=None)
    if path.suffix == ".png":
        return Response(path.read_bytes(), media_type="image/png")

    # Imported here, so that the Markdown library takes no memory until somebody opens the manual.
    from thirdvote.dashboard.web.pages.manual_markdown import load_page

    return _render("manual.html", page=load_page(path))


async def _search_response(query: str) -> Response:
    render = partial(_render, "manual_search.html", query=query[: MAX_QUERY_CHARS + 1], results=())
    if len(query) > MAX_QUERY_CHARS:
        problem = (
            f"This search is longer than {MAX_QUERY_CHARS:,} characters. "
            "Search for one line of the message, or for a few words."
        )
        return render(HTTPStatus.BAD_REQUEST, problem=problem)
    try:
        results = await load_search().submit(query) if query else []
    except SearchBusyError:
        problem = "Too many searches are waiting. Try again in a few seconds."
        return render(HTTPStatus.TOO_MANY_REQUESTS, problem=problem)
    return render(results=results, problem="")


def _render(template: str, status: int = HTTPStatus.OK, query: str = "", **values: Any) -> Response:
    return render_public(template, status, query=query, max_query_chars=MAX_QUERY_CHARS, **values)


@cache
def load_search() -> ManualSearch:
    """Return the search that all requests share."""
    files = _list_files()
    return ManualSearch({name: path for name, path in files.items() if path.suffix == ".md"})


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
