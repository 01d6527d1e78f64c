"""Find out at which step a conversation with a mail server has failed, and why.

apprise only logs the text of an exception, and the same text can have several causes: a server may
hang up because the port is wrong, or because the password is. `smtp_tls.patch_smtplib` makes
apprise use `RecordingSMTP`, which sees the exception itself.
"""

from __future__ import annotations

import smtplib
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from thirdvote.dashboard.notify.url_hints import Cause

# The replies to a wrong login, and to one that needs an app password (RFC 4954).
_REFUSED_LOGIN_CODES = (534, 535)

# The reply to a command that needs a login or encryption first.
_LOGIN_REQUIRED_CODE = 530

# Each URL is used in a thread of its own. If apprise starts another, that inherits the context.
_causes: ContextVar[list[Cause]] = ContextVar("causes")


def start_recording() -> list[Cause]:
    """Return a list that receives the causes of this thread's failures from now on."""
    causes: list[Cause] = []
    _causes.set(causes)
    return causes


@contextmanager
def _record(find_cause: Callable[[OSError], Cause | None]) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        # This includes the exceptions of `smtplib` and `ssl`.
        is_untrusted = isinstance(error, ssl.SSLCertVerificationError)
        if cause := Cause.UNTRUSTED_CERTIFICATE if is_untrusted else find_cause(error):
            _causes.get([]).append(cause)
        raise


class RecordingSMTP(smtplib.SMTP):
    """An SMTP client that records the likeliest cause of each failure."""

    _login_refusal: smtplib.SMTPAuthenticationError | None = None
    _is_logged_in = False

    @property
    def _is_encrypted(self) -> bool:
        return isinstance(self.sock, ssl.SSLSocket)

    def connect(self, *args: Any, **kwargs: Any) -> tuple[int, bytes]:
        with _record(self._find_connection_cause):
            code, greeting = super().connect(*args, **kwargs)
        # smtplib's code for a line that is not an SMTP reply. It raises the error later.
        if code == -1:
            _causes.get([]).append(Cause.NOT_SMTP)
        return code, greeting

    def starttls(self, *args: Any, **kwargs: Any) -> tuple[int, bytes]:
        with _record(_find_starttls_cause):
            return super().starttls(*args, **kwargs)

    def auth(self, *args: Any, **kwargs: Any) -> tuple[int, bytes]:
        try:
            return super().auth(*args, **kwargs)
        except smtplib.SMTPAuthenticationError as error:
            if error.smtp_code in _REFUSED_LOGIN_CODES:
                self._login_refusal = error
            raise

    def login(self, *args: Any, **kwargs: Any) -> tuple[int, bytes]:
        with _record(self._find_login_cause):
            try:
                reply = super().login(*args, **kwargs)
            except OSError as error:
                # After a refusal, smtplib tries the next login method. If the server has hung up,
                # that error would hide the refusal.
                raise self._login_refusal or error from None
        self._is_logged_in = True
        return reply

    def sendmail(self, *args: Any, **kwargs: Any) -> dict[str, tuple[int, bytes]]:
        with _record(self._find_rejection_cause):
            return super().sendmail(*args, **kwargs)

    def _find_connection_cause(self, error: OSError) -> Cause:
        if isinstance(error, socket.gaierror):
            return Cause.UNKNOWN_HOST
        if isinstance(error, ssl.SSLError):
            return Cause.NEEDS_STARTTLS
        if isinstance(error, smtplib.SMTPServerDisconnected):
            # A server that expects TLS from the start never sends a greeting in plain text.
            return Cause.NOT_SMTP if isinstance(self, smtplib.SMTP_SSL) else Cause.NEEDS_SSL
        return Cause.NO_CONNECTION

    def _find_login_cause(self, error: OSError) -> Cause:
        if isinstance(error, smtplib.SMTPNotSupportedError):
            return Cause.LOGIN_NOT_OFFERED if self._is_encrypted else Cause.NEEDS_ENCRYPTION
        # 538 is the reply to a login method that requires encryption.
        if getattr(error, "smtp_code", None) in (_LOGIN_REQUIRED_CODE, 538):
            return Cause.LOGIN_REFUSED if self._is_encrypted else Cause.NEEDS_ENCRYPTION
        return Cause.LOGIN_REFUSED

    def _find_rejection_cause(self, error: OSError) -> Cause | None:
        if isinstance(error, smtplib.SMTPRecipientsRefused):
            code, reply = next(iter(error.recipients.values()))
        elif isinstance(error, smtplib.SMTPResponseException):
            code = error.smtp_code
            reply = error.smtp_error  # type: ignore[assignment]
        else:
            return None
        if code < 500:
            # The problem is temporary, and no setting causes it.
            return None

        # Servers often postpone their checks until they know the recipient, so the step alone does
        # not identify the cause.
        text = str(reply).lower()
        if "starttls" in text and not self._is_encrypted:
            return Cause.NEEDS_ENCRYPTION
        asks_for_login = code == _LOGIN_REQUIRED_CODE or "relay" in text or "authenticat" in text
        if asks_for_login and not self._is_logged_in:
            return Cause.NEEDS_LOGIN
        names_sender = any(word in text for word in ("sender", "sendas", "from address"))
        if names_sender or isinstance(error, smtplib.SMTPSenderRefused):
            return Cause.SENDER_REFUSED
        return Cause.RECIPIENT_REFUSED if isinstance(error, smtplib.SMTPRecipientsRefused) else None


def _find_starttls_cause(error: OSError) -> Cause | None:
    return Cause.NO_STARTTLS if isinstance(error, smtplib.SMTPNotSupportedError) else None
