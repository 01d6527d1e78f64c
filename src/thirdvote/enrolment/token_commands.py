"""The control commands that create tokens for the HTTPS endpoint.

`tokens.py` explains tokens, and `https.py` serves the requests that present them. For a cluster's
token, the response includes the *join command* that a user pastes on a node.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable, Mapping
from typing import Any

from thirdvote.certificates import paths, signing, x509_utils
from thirdvote.certificates.tokens import (
    DEFAULT_TTL_S,
    MAX_TOKENS_PER_REQUEST,
    IssuedToken,
    validate_ttl,
)
from thirdvote.common.children.enrolment_settings import get_configured_address
from thirdvote.common.net.unix_socket import Request as ControlRequest
from thirdvote.common.system.deployment import setting_hint
from thirdvote.common.system.formatting import format_datetime, format_iso
from thirdvote.core.portable.join_url import JoinUrl, Token, format_url_host
from thirdvote.core.portable.quoting import quoted
from thirdvote.core.settings.etcd_url import loopback_hosts
from thirdvote.enrolment.context import CommandHandler, EnrolmentContext
from thirdvote.enrolment.window_manager import WindowManager, parse_cluster_name
from thirdvote.errors import UserError
from thirdvote.explain.phrases import node_commands
from thirdvote.explain.phrases.node_commands import JOIN_PATH


class TokenCommands:
    """Handles the control commands `token`, `tokens` and `arbitrator`.

    Args:
        get_port: Returns the HTTPS endpoint's port, or 0 while it is not listening.
    """

    def __init__(
        self, context: EnrolmentContext, windows: WindowManager, get_port: Callable[[], int]
    ) -> None:
        self._context = context
        self._windows = windows
        self._get_port = get_port

    def commands(self) -> Mapping[str, CommandHandler]:
        return {
            "token": self._create_token,
            "tokens": self._create_tokens,
            "arbitrator": self._invite_arbitrator,
        }

    async def _create_token(self, request: ControlRequest) -> dict[str, Any]:
        cluster = parse_cluster_name(request)
        if cluster is None:
            raise UserError("a token needs the cluster's name", "thirdvote enroll token CLUSTER")
        await asyncio.to_thread(self._context.check_can_replace, cluster, request)
        return (await self._issue_tokens([cluster], request))[0]

    async def _create_tokens(self, request: ControlRequest) -> dict[str, Any]:
        """Create a token for each cluster. Invalid names are listed in `refused`, with reasons."""
        clusters = request.get("clusters")
        if (
            not isinstance(clusters, list)
            or len(clusters) > MAX_TOKENS_PER_REQUEST
            or not all(isinstance(name, str) for name in clusters)
        ):
            raise UserError(
                "tokens need the names of their clusters",
                f"send up to {MAX_TOKENS_PER_REQUEST} names at a time",
            )
        refused: dict[str, str] = {}
        for cluster in clusters:
            try:
                signing.check_name(cluster)
            except UserError as error:
                refused[cluster] = str(error)
        accepted = [name for name in clusters if name not in refused]
        return {"tokens": await self._issue_tokens(accepted, request), "refused": refused}

    async def _issue_tokens(
        self, clusters: list[str], request: ControlRequest
    ) -> list[dict[str, Any]]:
        ttl_s = validate_ttl(request.get("for_s", DEFAULT_TTL_S))
        replaces = request.get("replace") is True
        self._check_listening()
        await asyncio.to_thread(self._context.check_can_sign)
        new = [(self._context.new_token(), cluster) for cluster in clusters]
        issued = self._windows.issue(
            new,
            ttl_s,
            replaces,
            force=request.get("force") is True,
            from_dashboard=request.get("from_dashboard") is True,
        )
        return [
            await self._announce_token(token, stored)
            for (token, _), stored in zip(new, issued, strict=True)
        ]

    async def _announce_token(self, token: Token, issued: IssuedToken) -> dict[str, Any]:
        """Log a new token, and return its entry for the control response."""
        cluster = issued.owner or ""
        until = format_iso(issued.until)
        self._context.report.audit(
            f"a token lets the cluster {quoted(cluster)} connect until {format_datetime(until)}",
            cluster,
        )
        warnings = await self._windows.find_name_warnings(issued)
        return {
            "url": JoinUrl(*self.get_public_address(), token).text,
            "cluster": cluster,
            "from": format_iso(issued.made),
            "until": until,
            "replace": issued.replace,
            "warnings": warnings,
            **self._build_join_commands(token, issued.replace),
        }

    async def _invite_arbitrator(self, request: ControlRequest) -> dict[str, Any]:
        """Create a token with which another arbitrator can join this one's group."""
        ttl_s = validate_ttl(request.get("for_s", DEFAULT_TTL_S))
        settings = self._context.settings
        # Only the leader of a group has a term.
        if not settings.term:
            use_etcd = setting_hint("ledger", "etcd://HOST:2379,HOST:2379,HOST:2379")
            hint = f"{use_etcd}. The certificates and votes then move to etcd"
            raise UserError("this arbitrator has its ledger for itself, so no other can join", hint)
        self._check_listening()
        await asyncio.to_thread(self._context.replicate_files)
        token = self._context.new_token()
        (issued,) = self._windows.issue([(token, None)], ttl_s, of_arbitrator=True)
        until = format_iso(issued.until)
        self._context.report.audit(
            f"a token lets another arbitrator join until {format_datetime(until)}"
        )
        url = JoinUrl(
            self._context.own_address(settings.enroll_https), self._get_port(), token
        ).text
        return {"url": url, "until": until, "only_here": loopback_hosts(settings.ledger)}

    def _check_listening(self) -> None:
        if not self._get_port():
            raise UserError(
                "no cluster can join over HTTPS: the endpoint is not listening",
                "`thirdvote enroll status` says why",
            )

    def get_public_address(self) -> tuple[str, int]:
        """Return the host and port at which nodes reach the HTTPS endpoint."""
        return self._context.address(self._context.settings.enroll_https), self._get_port()

    def _build_join_commands(self, token: Token, replaces: bool) -> dict[str, Any]:
        """Return the response fields with the join commands that a user pastes on a node.

        `replaces` is the request's `replace` flag, which adds `--replace` to the commands.
        """
        certificate = x509_utils.read_certificate(
            paths.pki_layout(self._context.data).server_certificate, "server certificate"
        )
        key_pin = x509_utils.public_key_pin(certificate)
        fingerprint = hashlib.sha256(x509_utils.certificate_der(certificate)).hexdigest()
        host, port = self.get_public_address()
        settings = self._context.settings

        options = ""
        if not settings.enroll_address and settings.vote_host not in ("", host):
            # The voting port is on another address than the HTTPS endpoint.
            options += f" --host {settings.vote_host}"
        if replaces:
            options += " --replace"

        url = f"https://{format_url_host(host)}:{port}{JOIN_PATH}"
        with_curl = node_commands.join_command(url, key_pin, token.text)
        without_curl = node_commands.join_command_without_curl(
            host, port, JOIN_PATH, fingerprint, token.text
        )
        configured_host = get_configured_address(settings, settings.enroll_https)
        return {
            "join_command": with_curl + options,
            "join_command_without_curl": without_curl + options,
            "tune_command": node_commands.build_tune_command(configured_host, port, key_pin),
            "address_guessed": self._context.is_address_guessed(settings.enroll_https),
        }

    def on_window_opened(
        self, cluster: str | None, replaces: bool, token: Token, password: str
    ) -> dict[str, Any]:
        """Return the join commands for a new window. This is a `WindowOpenedHook`."""
        self._check_listening()
        return self._build_join_commands(token, replaces)
