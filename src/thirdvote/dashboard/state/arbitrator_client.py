"""Asynchronous clients for the control sockets of the arbitrator and the enrolment service.

Requests and responses are JSON objects, one per line.
"""

from __future__ import annotations

import asyncio
import json
import math
import re
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

from thirdvote.api.codec import from_json
from thirdvote.api.shapes import Absent, Certificate, Cluster, Group, Revoke, Revoked
from thirdvote.certificates.worker_client import WORKER_TIMEOUT_S
from thirdvote.common.snapshot import Snapshot
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.errors import TransientError, UserError, describe_error
from thirdvote.explain.status_response import StatusResponse

# A snapshot of ten thousand clusters takes several seconds, because the arbitrator keeps serving
# its nodes in between.
RESPONSE_TIMEOUT_S = 20.0

# Enough for such a snapshot, at 3 KB per cluster and more for large ones.
MAX_LINE_BYTES = 1 << 27

# Lines of at least this size are decoded in a thread, to delay HTTP requests less. Other tasks can
# then run just before and after the decoding, but not during it: `json.loads` holds the GIL.
THREADED_DECODE_BYTES = 1 << 16

# Decoding this many clusters takes a few milliseconds. Other tasks run between batches.
DECODE_BATCH_SIZE = 16

# Listing certificates competes with voting in the arbitrator, and there may be thousands.
CERTIFICATE_CACHE_TTL_S = 10.0


class ControlRequestError(UserError):
    """The server responded with an error."""


class AsyncControlClient:
    """A client with one connection per request, so that a slow response delays no other."""

    def __init__(self, path: Path, timeout_s: float = RESPONSE_TIMEOUT_S) -> None:
        self._path = path
        self._timeout_s = timeout_s

    async def request(self, request: Mapping[str, Any]) -> dict[str, Any]:
        """Send a request, and return the complete response.

        Raises:
            ControlRequestError: If the server responds with an error.
            UserError: If the connection fails or times out.
        """
        async with self._connect() as (reader, writer), asyncio.timeout(self._timeout_s):
            return await self._exchange(reader, writer, request)

    async def subscribe(
        self, request: Mapping[str, Any], on_subscribed: Callable[[], object] = lambda: None
    ) -> AsyncIterator[dict[str, Any]]:
        """Yield events until the connection is lost, which raises `UserError`.

        `on_subscribed` is called when the server has confirmed. No later event is missed.
        """
        async with self._connect() as (reader, writer):
            async with asyncio.timeout(self._timeout_s):
                await self._exchange(reader, writer, {**request, "command": "subscribe"})
            on_subscribed()
            while True:
                event: dict[str, Any] = (await self._read_message(reader))["event"]
                yield event

    @asynccontextmanager
    async def _connect(self) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        """Connect, and convert any `OSError` or timeout in the block to a `UserError`."""
        try:
            reader, writer = await asyncio.open_unix_connection(self._path, limit=MAX_LINE_BYTES)
            with closing(writer):
                yield reader, writer
        except OSError as error:
            reason = "timeout" if isinstance(error, TimeoutError) else describe_error(error)
            raise TransientError(
                f"the arbitrator does not answer on {self._path} ({reason})", "see its log"
            ) from None

    async def _exchange(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, request: Mapping[str, Any]
    ) -> dict[str, Any]:
        writer.write(json.dumps(request).encode() + b"\n")
        await writer.drain()
        return await self._read_message(reader)

    async def _read_message(self, reader: asyncio.StreamReader) -> dict[str, Any]:
        line = await reader.readline()
        if not line.endswith(b"\n"):
            raise UserError(
                f"{self._path} was closed",
                "the arbitrator was stopped or restarted. Its log says why",
            )
        is_large = len(line) >= THREADED_DECODE_BYTES
        message: dict[str, Any] = (
            await asyncio.to_thread(json.loads, line) if is_large else json.loads(line)
        )
        if not message.get("ok", True):
            raise ControlRequestError(message["error"], message.get("hint"))
        return message


class ArbitratorClient(AsyncControlClient):
    """A client that returns the API's data classes. All methods may raise `UserError`."""

    async def status(self) -> StatusResponse:
        status: StatusResponse = (await self.request({"command": "status"}))["status"]
        return status

    async def group(self) -> Group:
        """Return the state of the group, which is all that a standby knows."""
        return from_json(Group, (await self.status())["group"])

    async def enrolment_is_idle(self) -> bool:
        """Return whether the enrolment process is stopped because it is not needed.

        Its state cannot change until it runs again.
        """
        enrolment = (await self.request({"command": "status"}))["status"]["enrolment"]
        return enrolment is not None and enrolment["idle"]

    async def clusters(self, name: str | None = None) -> tuple[list[Cluster], list[Absent]]:
        """Return the connected and the offline clusters, optionally only the one with `name`."""
        response = await self.request({"command": "snapshot", "cluster": name})
        snapshot = Snapshot(response["snapshot"])
        clusters = []
        for index, cluster in enumerate(snapshot.iter_connected(), 1):
            clusters.append(cluster)
            if index % DECODE_BATCH_SIZE == 0:
                await asyncio.sleep(0)
        return clusters, list(snapshot.offline)

    async def revoke(self, body: Revoke) -> Revoked:
        client = AsyncControlClient(self._path, WORKER_TIMEOUT_S)
        return from_json(Revoked, await client.request({"command": "revoke", **to_json(body)}))

    async def certificates(self) -> tuple[Certificate, ...]:
        """Return the certificates of the arbitrator and its connected nodes, by expiry date."""
        by_name = (await self.request({"command": "status"}))["status"]["certificates"]
        node_certificates = (await self.request({"command": "certificates"}))["certificates"]
        authorities = [name for name in by_name if name.startswith(("authority", "old_authority"))]
        certificates = [
            _parse_arbitrator_certificate(by_name[name])
            for name in ("server", *authorities)
            if by_name.get(name)
        ]
        certificates += [from_json(Certificate, certificate) for certificate in node_certificates]
        return tuple(sorted(certificates, key=lambda certificate: certificate.valid_until))


class CertificateCache:
    """Caches the list of certificates. Concurrent callers share one request."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._lock = asyncio.Lock()
        self._certificates: tuple[Certificate, ...] = ()
        self._fetched_at = -math.inf

    async def read(
        self, arbitrator: ArbitratorClient, max_age_s: float = CERTIFICATE_CACHE_TTL_S
    ) -> tuple[Certificate, ...]:
        """Return the certificates, fetching them if the cached list has reached `max_age_s`."""
        async with self._lock:
            if self._now() - self._fetched_at >= max_age_s:
                self._certificates = await arbitrator.certificates()
                self._fetched_at = self._now()
            return self._certificates


def _parse_arbitrator_certificate(details: Mapping[str, Any]) -> Certificate:
    return from_json(
        Certificate,
        {
            **details,
            "subject": _common_name(details["subject"]),
            "authority": _common_name(details["issuer"]),
        },
    )


def _common_name(name: str) -> str:
    """Extract the CN from an RFC 4514 name, to match how node certificates are listed."""
    match = re.search(r"(?:^|,)CN=((?:\\.|[^,\\])*)", name)
    return name if match is None else re.sub(r"\\(.)", r"\1", match[1])
