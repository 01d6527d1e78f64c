"""The SMTP clients that apprise uses in place of those in `smtplib`.

They verify the server's certificate, which apprise does not before 2.0, as in Debian 12 and 13.
They also record each failure with the cause that its step suggests. The exception alone is
ambiguous: a server may hang up because the port is wrong, or because the password is.
"""

from __future__ import annotations

import hashlib
import re
import smtplib
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from email.utils import parseaddr
from typing import Any

from thirdvote.dashboard.notify.queue.failures import Cause, Failure
from thirdvote.dashboard.notify.transport.responses import describe_connection_error, get_attempt
from thirdvote.trust import create_verifying_context

# The replies to a wrong login, and to one that needs an app password (RFC 4954).
_REFUSED_LOGIN_CODES = (534, 535)

# The reply to a command that needs a login or encryption first.
_LOGIN_REQUIRED_CODE = 530

# The client announces a message's size, so a server can send this reply before it has the text.
_TOO_LARGE_CODE = 552

# Matches a mail's ID up to its @. The header may be folded.
_MESSAGE_ID_RE = re.compile(r"^Message-ID:\s+<[^@]*", re.MULTILINE)


def patch_smtplib() -> None:
    smtplib.SMTP = _SMTP  # type: ignore[misc]
    smtplib.SMTP_SSL = _SMTPS  # type: ignore[misc]


class _SMTP(smtplib.SMTP):
    _login_refusal: smtplib.SMTPAuthenticationError | None = None
    _is_logged_in = False

    @property
    def _is_encrypted(self) -> bool:
        return isinstance(self.sock, ssl.SSLSocket)

    def connect(self, *args: Any, **kwargs: Any) -> tuple[int, bytes]:
        with _record(self._find_connection_cause):
            code, greeting = super().connect(*args, **kwargs)
            if code != 220:
                # smtplib would do the same, but only after this method has returned.
                self.close()
                raise smtplib.SMTPConnectError(code, greeting)
        return code, greeting

    def starttls(self, *args: Any, **kwargs: Any) -> tuple[int, bytes]:
        kwargs.setdefault("context", _create_ssl_context())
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

    def sendmail(
        self, from_addr: str, to_addrs: Any, msg: Any, *args: Any, **kwargs: Any
    ) -> dict[str, tuple[int, bytes]]:
        """Send a copy to each recipient who still needs the message, and record who has got it."""
        attempt = get_attempt()
        due = {
            recipient: address
            for address in to_addrs
            if attempt.is_for(recipient := _identify(address))
            if not attempt.is_reached.setdefault(recipient, False)
        }
        if not due:
            return {}
        if self.sock is None:
            # The server has hung up on an earlier recipient, whose error is the one to report.
            raise smtplib.SMTPServerDisconnected

        refused: dict[str, tuple[int, bytes]] = {}
        with _record(self._find_rejection_cause):
            # apprise adds Cc and Bcc to the mail for each To. One transaction has only one ID.
            for recipient, address in due.items():
                copy = _replace_message_id(msg, attempt.message_id, recipient)
                try:
                    super().sendmail(from_addr, [address], copy, *args, **kwargs)
                except smtplib.SMTPRecipientsRefused as refusal:
                    refused |= refusal.recipients
                else:
                    attempt.is_reached[recipient] = True
                if self.sock is None:
                    break
            if not any(attempt.is_reached[recipient] for recipient in due):
                raise smtplib.SMTPRecipientsRefused(refused)
        # Like smtplib, we raise this only if all recipients are refused. apprise 1 ignores others.
        if refused:
            error = smtplib.SMTPRecipientsRefused(refused)
            attempt.errors.append(
                Failure(self._find_rejection_cause(error), _describe_error(error))
            )
        return refused

    def quit(self) -> tuple[int, bytes]:
        """Ignore errors, because the mail is sent by now. Debian 12's apprise would raise them."""
        try:
            return super().quit()
        except OSError:
            self.close()
            return -1, b""

    def _find_connection_cause(self, error: OSError) -> Cause:
        if isinstance(error, socket.gaierror):
            return Cause.UNKNOWN_HOST
        if isinstance(error, ssl.SSLError):
            return Cause.NEEDS_STARTTLS
        if isinstance(error, smtplib.SMTPConnectError):
            # -1 is smtplib's code for a line that is not an SMTP reply.
            return Cause.NOT_SMTP if error.smtp_code == -1 else Cause.UNAVAILABLE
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

    def _find_rejection_cause(self, error: OSError) -> Cause:
        code, reply = _get_reply(error)
        if isinstance(error.__context__, TimeoutError):
            return Cause.NO_RESPONSE
        if code < 500:
            # Greylisting refuses a recipient, before the server has seen the text.
            is_early = isinstance(error, smtplib.SMTPRecipientsRefused | smtplib.SMTPSenderRefused)
            return Cause.UNAVAILABLE if is_early else Cause.UNKNOWN
        text = reply.lower()
        names_sender = any(word in text for word in ("sender", "sendas", "from address"))
        if isinstance(error, smtplib.SMTPDataError) or code == _TOO_LARGE_CODE:
            # A spam filter can reply with any code and words. A cause that only waits would block
            # the queue for good.
            return Cause.SENDER_REFUSED if names_sender else Cause.TEXT_REFUSED

        # Servers often postpone their checks until they know the recipient, so the step alone does
        # not identify the cause.
        if "starttls" in text and not self._is_encrypted:
            return Cause.NEEDS_ENCRYPTION
        asks_for_login = code == _LOGIN_REQUIRED_CODE or "relay" in text or "authenticat" in text
        if asks_for_login and not self._is_logged_in:
            return Cause.NEEDS_LOGIN
        if names_sender or isinstance(error, smtplib.SMTPSenderRefused):
            return Cause.SENDER_REFUSED
        is_about_recipient = isinstance(error, smtplib.SMTPRecipientsRefused)
        return Cause.RECIPIENT_REFUSED if is_about_recipient else Cause.UNKNOWN


class _SMTPS(smtplib.SMTP_SSL, _SMTP):
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        kwargs.setdefault("context", _create_ssl_context())
        super().__init__(*args, **kwargs)


def _identify(address: str) -> str:
    """Return the ID under which the outbox stores a recipient."""
    return hashlib.sha256(parseaddr(address)[1].lower().encode()).hexdigest()[:16]


def _replace_message_id(mail: str, message_id: str, recipient: str) -> str:
    """Return the mail with an ID that depends only on the message and the recipient.

    apprise makes up a new ID for each attempt, and offers no way to choose one. Recipients must not
    share an ID, because a mailbox may discard a mail whose ID its server has already seen.
    """

    def build_header(match: re.Match[str]) -> str:
        # A test message has no ID and is never retried, so apprise's random one will do.
        origin = message_id or match[0]
        digest = hashlib.sha256(f"{origin} {recipient}".encode()).hexdigest()[:32]
        return f"Message-ID: <thirdvote-{digest}"

    return _MESSAGE_ID_RE.sub(build_header, mail, count=1)


def _create_ssl_context() -> ssl.SSLContext:
    context = create_verifying_context()
    if not get_attempt().verifies_certificate:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


@contextmanager
def _record(find_cause: Callable[[OSError], Cause]) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        # This includes the exceptions of `smtplib` and `ssl`.
        is_untrusted = isinstance(error, ssl.SSLCertVerificationError)
        cause = Cause.UNTRUSTED_CERTIFICATE if is_untrusted else find_cause(error)
        get_attempt().errors.append(Failure(cause, _describe_error(error)))
        raise


def _find_starttls_cause(error: OSError) -> Cause:
    return (
        Cause.NO_STARTTLS if isinstance(error, smtplib.SMTPNotSupportedError) else Cause.UNAVAILABLE
    )


def _get_reply(error: OSError) -> tuple[int, str]:
    """Return the code and text of the server's reply, or 0 and the error if there was none."""
    reply: bytes | str
    if isinstance(error, smtplib.SMTPRecipientsRefused):
        code, reply = next(iter(error.recipients.values()))
    elif isinstance(error, smtplib.SMTPResponseException):
        code = error.smtp_code
        reply = error.smtp_error
    else:
        return 0, describe_connection_error(error) or str(error)
    return code, reply.decode(errors="replace") if isinstance(reply, bytes) else reply


def _describe_error(error: OSError) -> str:
    code, reply = _get_reply(error)
    if code == -1:
        # The greeting of another kind of server is not shown, as it could be anything.
        return "the reply is not SMTP"
    if isinstance(error, smtplib.SMTPRecipientsRefused):
        # apprise's warning names only the main recipient, and a reply may name none.
        reply += f" (for {', '.join(error.recipients)})"
    return f"{code} {reply}" if code else reply
