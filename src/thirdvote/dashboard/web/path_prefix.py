"""Serve the dashboard under a path prefix, such as `https://example.com/thirdvote/`.

This supports reverse proxies that also serve other applications. Routes and templates are written
as if the dashboard were at `/`. The middleware strips the prefix from requests, unless the proxy
already did, and adds it to links and redirects.
"""

from __future__ import annotations

import re
from urllib.parse import unquote, urlsplit

from starlette.datastructures import MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send


def mount_at_prefix(url: str, app: ASGIApp) -> ASGIApp:
    """Mount `app` at the path of the dashboard's public URL, which may be empty."""
    prefix = urlsplit(url).path.rstrip("/").encode()
    return _PathPrefixMiddleware(app, prefix) if prefix else app


class _PathPrefixMiddleware:
    def __init__(self, app: ASGIApp, prefix: bytes) -> None:
        self._app = app
        self._prefix = prefix
        self._decoded_prefix = unquote(prefix.decode())
        # Matches the position in front of an absolute path that does not have the prefix yet.
        unprefixed = rb'(?=/)(?!%b(?:[/?#"]|$))' % re.escape(prefix)
        self._link_re = re.compile(rb'( (?:href|src|action)=")' + unprefixed)
        self._location_re = re.compile(rb"\A" + unprefixed)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self._app(self._rewrite_request(scope), receive, self._rewrite_response(send))

    def _rewrite_request(self, scope: Scope) -> Scope:
        path = scope["path"]
        raw_path = scope["raw_path"]
        segments = raw_path.split(b"/")
        # The number of segments in the prefix, including the empty one before its first slash.
        depth = self._prefix.count(b"/") + 1
        if unquote(b"/".join(segments[:depth]).decode("latin-1")) == self._decoded_prefix:
            path = path[len(self._decoded_prefix) :] or "/"
            raw_path = b"/" + b"/".join(segments[depth:])
        # The links in a compressed response could not be rewritten.
        headers = [(name, value) for name, value in scope["headers"] if name != b"accept-encoding"]
        return {**scope, "path": path, "raw_path": raw_path, "headers": headers}

    def _rewrite_response(self, send: Send) -> Send:
        # The start of an HTML response is held back until the new content length is known.
        pending_start: Message | None = None

        async def send_with_prefix(message: Message) -> None:
            nonlocal pending_start
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                if "location" in headers:
                    location = headers["location"].encode("latin-1")
                    prefixed = self._location_re.sub(self._prefix, location)
                    headers["location"] = prefixed.decode("latin-1")
                if any(value.startswith(b"text/html") for _, value in message["headers"]):
                    pending_start = message
                    return
            elif pending_start is not None:
                start = pending_start
                pending_start = None
                # HTML pages are not streamed, so this message contains the whole body.
                message["body"] = self._link_re.sub(rb"\1" + self._prefix, message["body"])
                MutableHeaders(scope=start)["content-length"] = str(len(message["body"]))
                await send(start)
            await send(message)

        return send_with_prefix
