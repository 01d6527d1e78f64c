"""Verify the certificates of mail servers, which old versions of apprise fail to do.

Before 2.0, as in Debian 12 and 13, apprise sends the password to a mail server with any
certificate. This module patches `smtplib` so that it verifies the certificate by default. The
patched classes also record why they fail (see `smtp_failures.py`), which every version needs.
"""

from __future__ import annotations

import smtplib
import ssl
from contextvars import ContextVar
from typing import Any

from thirdvote.dashboard.notify.smtp_failures import RecordingSMTP

# This can differ between URLs. Each is used in a thread of its own, and so has its own context.
_should_verify: ContextVar[bool] = ContextVar("verifies", default=True)


def patch_smtplib(verify: bool) -> None:
    """Patch `smtplib`, and set whether this thread verifies certificates. It is safe to repeat.

    `verify` is false for a URL with `verify=no`.
    """
    _should_verify.set(verify)
    smtplib.SMTP = _VerifyingSMTP  # type: ignore[misc]
    smtplib.SMTP_SSL = _VerifyingSMTPS  # type: ignore[misc]


def _create_ssl_context() -> ssl.SSLContext:
    context = ssl.create_default_context()
    if not _should_verify.get():
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


class _VerifyingSMTP(RecordingSMTP):
    def starttls(self, *args: Any, **kwargs: Any) -> tuple[int, bytes]:
        kwargs.setdefault("context", _create_ssl_context())
        return super().starttls(*args, **kwargs)


class _VerifyingSMTPS(smtplib.SMTP_SSL, RecordingSMTP):
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        kwargs.setdefault("context", _create_ssl_context())
        super().__init__(*args, **kwargs)
