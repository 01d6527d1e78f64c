"""Install corosync-qdevice on the nodes that lack it, with their own package manager."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from thirdvote.core.portable.quoting import escape_unprintable, format_command
from thirdvote.errors import UserError
from thirdvote.node_setup.execution.host import (
    CommandFailedError,
    Host,
    filter_hosts,
    hide_logins,
    try_script,
)
from thirdvote.node_setup.execution.steps import SetupStep

# The package has this name in Debian, Red Hat and SUSE. It pulls in the certificate tools.
PACKAGE = "corosync-qdevice"

# The programs that `join` needs.
PROGRAMS = ("corosync-qdevice", "corosync-qdevice-net-certutil", "certutil", "pk12util")

# This allows for a slow mirror, or for another process holding the package manager's lock.
INSTALL_TIMEOUT_S = 900.0

# This repository rejects nodes without a subscription, which is harmless: the package is Debian's.
ENTERPRISE_REPOSITORY = "enterprise.proxmox.com"

# apt ends with a summary. A cause such as a full disk or a DNS failure is a few lines above it.
MAX_ERROR_LINES = 6


@dataclass(frozen=True, slots=True)
class PackageManager:
    """A package manager's non-interactive commands, and a hint for when installation fails."""

    program: str
    install_command: tuple[str, ...]
    refresh_command: tuple[str, ...]
    hint: str

    @property
    def display_command(self) -> tuple[str, ...]:
        """The short form of the install command, for users to type."""
        return self.program, "install", PACKAGE


APT = (
    "env",
    "DEBIAN_FRONTEND=noninteractive",
    "apt-get",
    "--quiet",
    "-o",
    "DPkg::Lock::Timeout=300",
)

MANAGERS = (
    PackageManager(
        "apt-get",
        (*APT, "install", "--yes", PACKAGE),
        (*APT, "update"),
        "if the package was not found, check that `apt-get update` there reaches Debian's "
        "repository. The package needs no subscription",
    ),
    PackageManager(
        "dnf",
        ("dnf", "install", "--assumeyes", PACKAGE),
        ("dnf", "makecache"),
        "if the package was not found, enable the High Availability repository there",
    ),
    PackageManager(
        "zypper",
        ("zypper", "--non-interactive", "install", PACKAGE),
        ("zypper", "--non-interactive", "refresh"),
        "if the package was not found, add the High Availability extension there",
    ),
)


class PackageInstaller:
    """Finds the hosts that lack one of `PROGRAMS`, and plans the installation there."""

    def __init__(self, hosts: Sequence[Host]) -> None:
        self._targets = [
            (host, _detect_manager(host)) for host in filter_hosts(hosts, _lacks_programs)
        ]
        self._target_names = " and ".join(host.name for host, _ in self._targets)

    @property
    def summary(self) -> str:
        """A line that announces the installation, or "" if none is needed."""
        if not self._targets:
            return ""
        return f"{PACKAGE} is missing on {self._target_names}, and will be installed there.\n"

    def check(self, may_install: bool) -> None:
        """Raise `UserError` if the package is missing, and we may not or cannot install it."""
        for host, manager in self._targets:
            if manager is None:
                raise UserError(
                    f"{PACKAGE} is not installed on {host.name}, "
                    "and its package manager is unknown",
                    f"install {PACKAGE} there, then try again",
                )
            if not may_install:
                raise UserError(
                    f"{PACKAGE} is not installed on {self._target_names}",
                    f"run there, as root: {format_command(*manager.display_command)}. "
                    "Or add --install",
                )

    def steps(self) -> list[SetupStep]:
        """Return the installation steps. They have no undo: the package stays installed."""
        return [
            SetupStep(
                f"{host.name}: install the package {PACKAGE} "
                f"({format_command(*manager.display_command)})",
                partial(_install, host, manager),
            )
            for host, manager in self._targets
            if manager is not None
        ]


def _install(host: Host, manager: PackageManager) -> None:
    if host.run(*manager.install_command, timeout_s=INSTALL_TIMEOUT_S).status == 0:
        return

    # The package lists are often outdated or empty, so refresh them and try again.
    refresh = host.run(*manager.refresh_command, timeout_s=INSTALL_TIMEOUT_S)
    retry = host.run(*manager.install_command, timeout_s=INSTALL_TIMEOUT_S)
    if retry.status == 0:
        return
    message = f"{host.name}: {PACKAGE} cannot be installed: {retry.last_lines(MAX_ERROR_LINES)}"
    errors = [line for line in refresh.stderr.splitlines() if ENTERPRISE_REPOSITORY not in line]
    if errors:
        message += (
            f". Updating the package lists gave: {escape_unprintable(hide_logins(errors[0]))}"
        )
    raise CommandFailedError(message, manager.hint)


def _lacks_programs(host: Host) -> bool:
    script = 'for each in "$@"; do command -v "$each" > /dev/null || exit 1; done'
    return try_script(host, script, *PROGRAMS).status != 0


def _detect_manager(host: Host) -> PackageManager | None:
    script = (
        'for each in "$@"; do if command -v "$each" > /dev/null; then echo "$each"; exit; fi; done'
    )
    managers = {manager.program: manager for manager in MANAGERS}
    installed = try_script(host, script, *managers).text.strip()
    return managers.get(installed)
