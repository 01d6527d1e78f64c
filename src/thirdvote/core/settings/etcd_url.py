"""Parse the `ledger` setting when it is the URL of an etcd cluster.

    etcd://[USER@]HOST[:PORT][,HOST[:PORT]…][/GROUP][?OPTION=VALUE&…]

The scheme etcds:// enables TLS.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass

from thirdvote.core.portable.parsing import (
    is_loopback,
    join_host_port,
    parse_duration_ms,
    split_host_port,
)
from thirdvote.core.portable.quoting import format_command

SCHEMES = ("etcd", "etcds")
# The port on which etcd serves clients.
DEFAULT_PORT = 2379

# How long the leader of a group may keep voting after it last confirmed its leadership. etcd elects
# its own new leader in one to two seconds, which leaves time for two more attempts.
DEFAULT_HOLD_S = 5.0

MIN_HOLD_S = 2.0
MAX_HOLD_S = 60.0


FILE_OPTIONS = ("ca", "cert", "key", "password-file")
OPTIONS = ("hold", *FILE_OPTIONS)
URL_SYNTAX = "etcd://HOST:2379,HOST:2379,HOST:2379/GROUP, or etcds:// for TLS"

SLOW_HINT = (
    "see what else uses that disk, such as a backup or a RAID array that is being rebuilt: "
    "`iostat -x 1`. If it stays slow, move the data of etcd to another disk, "
    "or raise the option hold in each arbitrator's ledger URL, such as ?hold=15s"
)

HEALTH_HINT = (
    "run `thirdvote group check` to see which members do not answer. "
    "More than half of the etcd members must be running. "
    "If all answer, their disks may be slow: raise the option hold in the ledger URL"
)

_URL_RE = re.compile(
    r"(?P<scheme>etcds?)://(?:(?P<user>[^\s@:/?]+)@)?(?P<hosts>[^\s@/?]+)"
    r"(?:/(?P<group>[A-Za-z0-9_.-]{0,64}))?(?:\?(?P<query>\S*))?"
)


@dataclass(frozen=True, slots=True)
class EtcdUrl:
    """A parsed etcd URL. A user or path that was not given is empty."""

    # (host, port) pairs.
    endpoints: tuple[tuple[str, int], ...]
    tls: bool = False
    group: str = "default"
    user: str = ""
    password_file: str = ""
    # `ca`, `cert` and `key` are the paths of PEM files for TLS.
    ca: str = ""
    cert: str = ""
    key: str = ""
    hold_s: float = DEFAULT_HOLD_S


def is_etcd(ledger: str) -> bool:
    """Return whether the setting has an etcd scheme, without validating the rest."""
    return any(ledger.lower().startswith(f"{scheme}:") for scheme in SCHEMES)


def loopback_hosts(ledger: str) -> list[str]:
    """Return the hosts in an etcd URL that other machines cannot reach by that name."""
    return [host for host, _ in parse_etcd_url(ledger).endpoints if is_loopback(host)]


def parse_etcd_url(text: str) -> EtcdUrl:
    """Parse an etcd URL.

    Raises:
        ValueError: Describes what is allowed. It never quotes the URL, which might contain a
            password.
    """
    match = _URL_RE.fullmatch(text)
    if match is None:
        raise ValueError(
            f"{URL_SYNTAX}. A user goes before the hosts, USER@, and the password into a file: "
            "?password-file=PATH"
        )
    endpoints = tuple(map(_parse_endpoint, match["hosts"].split(",")))
    options = _parse_query(match["query"] or "")
    tls = match["scheme"] == "etcds"
    if not tls and any(name in options for name in ("ca", "cert", "key")):
        raise ValueError("etcds:// if there is ca, cert or key")
    if ("cert" in options) != ("key" in options):
        raise ValueError("both cert and key, or none of them")
    if bool(match["user"]) != ("password-file" in options):
        raise ValueError("both USER@ and password-file, or none of them")
    files = {name.replace("-", "_"): options[name] for name in FILE_OPTIONS if name in options}
    return EtcdUrl(
        endpoints,
        tls=tls,
        group=match["group"] or "default",
        user=match["user"] or "",
        hold_s=_parse_hold_s(options.get("hold")),
        **files,
    )


def format_etcdctl_command(url: EtcdUrl) -> str:
    """Return the start of an etcdctl command that connects to this etcd instead of 127.0.0.1."""
    scheme = "https" if url.tls else "http"
    endpoints = ",".join(f"{scheme}://{join_host_port(host, port)}" for host, port in url.endpoints)
    files = {"cacert": url.ca, "cert": url.cert, "key": url.key}
    options = [f"--{name}={path}" for name, path in files.items() if path]
    if url.user:
        options.append("--user=root")
    return format_command("etcdctl", f"--endpoints={endpoints}", *options)


def replace_file_paths(text: str, paths: Mapping[str, str]) -> str:
    """Return the URL with new paths for its file options. `paths` is keyed by option name."""
    base, question_mark, query = text.partition("?")
    options = []
    for option in query.split("&"):
        name, equals, value = option.partition("=")
        options.append(f"{name}{equals}{paths.get(name, value)}")
    return base + question_mark + "&".join(options)


def _parse_endpoint(text: str) -> tuple[str, int]:
    endpoint = split_host_port(text, DEFAULT_PORT)
    if endpoint is None:
        raise ValueError(f"{URL_SYNTAX}, with brackets around IPv6 addresses")
    return endpoint


def _parse_query(query: str) -> dict[str, str]:
    options: dict[str, str] = {}
    for part in filter(None, query.split("&")):
        name, _, value = part.partition("=")
        if name not in OPTIONS or not value or name in options:
            raise ValueError(
                f"after the question mark only {', '.join(OPTIONS)}, each once and with a value: "
                "?ca=/etc/etcd/ca.pem&hold=5s"
            )
        options[name] = value
    return options


def _parse_hold_s(text: str | None) -> float:
    if text is None:
        return DEFAULT_HOLD_S
    with suppress(ValueError):
        seconds = parse_duration_ms(text) / 1_000
        if MIN_HOLD_S <= seconds <= MAX_HOLD_S:
            return seconds
    raise ValueError(f"hold={MIN_HOLD_S:g}s to hold={MAX_HOLD_S:g}s")
