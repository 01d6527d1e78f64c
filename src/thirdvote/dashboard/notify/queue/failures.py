"""Why a message could not be sent, whether to try again, and what the owner should change."""

from __future__ import annotations

from enum import Enum, IntEnum, auto, unique
from typing import NamedTuple


class Retry(IntEnum):
    """What the delivery rule does after a failure. Of several failures, the highest counts."""

    # The service has not seen the message. More attempts could get the account locked.
    WAIT = auto()
    # The service has seen the message, but the error is not known to be about its text.
    REPEAT = auto()
    # The same, but it may have taken the message, and responded too late or with a web page.
    HUNG = auto()
    # The service has refused the text.
    SHORTEN = auto()
    # The service forbids repeating the request.
    HOLD = auto()
    # Somebody may have the message. Retries would repeat it, and keep later ones from them.
    NEVER = auto()


@unique
class Cause(Enum):
    """The likeliest reason for a failure, with its retry policy and its hint.

    A second hint gives the same advice in terms of the email form.
    """

    def __init__(self, retry: Retry, hint: str = "", form_hint: str = "") -> None:
        self.retry = retry
        self.hint = hint
        self.form_hint = form_hint or hint

    UNKNOWN = Retry.REPEAT
    NO_RESPONSE = (
        Retry.HUNG,
        "Check that the service is not frozen or overloaded. A webhook must respond at once, "
        "before it does any slow work",
        "Check that the mail server is not frozen or overloaded",
    )
    TEXT_REFUSED = Retry.SHORTEN
    UNAVAILABLE = (Retry.WAIT, "The service accepts no messages at the moment")
    MAY_HAVE_ARRIVED = Retry.NEVER
    INVALID_URL = Retry.WAIT
    UNKNOWN_HOST = (
        Retry.WAIT,
        "Check the host name in the URL, and that DNS works on the arbitrator",
        "Check the name under Server, and that DNS works on the arbitrator",
    )
    NO_CONNECTION = (
        Retry.WAIT,
        "Check the host and the port in the URL, and that no firewall blocks them",
        "Check Server and Port. Most providers use port 587 or 465, and many networks block 25",
    )
    UNTRUSTED_CERTIFICATE = (
        Retry.WAIT,
        'If you trust this server, add it with "Accept any certificate", or give its Apprise URL '
        "the option verify=no",
        "Check that Server is the name in the certificate. If the certificate is self-signed and "
        'you trust this server, select "Accept any certificate"',
    )

    # These concern services that use HTTP.
    REQUEST_REFUSED = Retry.HOLD
    # Its text has the advice. The empty hint only distinguishes it from `NO_RESPONSE`.
    WEB_PAGE = (Retry.HUNG, "")
    NO_TLS = (
        Retry.WAIT,
        "If the server has no TLS on this port, write http:// before its host. In an Apprise URL, "
        "use the scheme without s, such as ntfy://",
    )
    TOKEN_REFUSED = (Retry.REPEAT, "Check the token or the password in the URL")
    # This can also be a filter that rejects the text.
    FORBIDDEN = (Retry.SHORTEN, "Check the token or the password in the URL")
    NOT_FOUND = (
        Retry.REPEAT,
        "Check that the URL is complete, and its token still exists",
    )
    # An Apprise API server reports this if any of its services has failed, or even all of them.
    RELAY_FAILED = (Retry.NEVER, "At least one of this server's services failed, so check its log")
    OLD_RELAY = (Retry.REPEAT, "If the server runs Apprise API 1.x, add ?v=1 to the URL")

    # These concern mail servers.
    NOT_SMTP = (
        Retry.WAIT,
        "Use the provider's server and port for outgoing mail (SMTP), not those for IMAP or POP3",
    )
    NO_STARTTLS = (
        Retry.WAIT,
        "If the server has no TLS, write mailto:// instead of mailtos://",
        "If the server has no TLS, set Encryption to None",
    )
    NEEDS_STARTTLS = (
        Retry.WAIT,
        "This port seems to use STARTTLS, so remove mode=ssl from the URL, or use port 465",
        "Set Encryption to STARTTLS, or use port 465 for SSL/TLS",
    )
    NEEDS_SSL = (
        Retry.WAIT,
        "If its port is 465, add &mode=ssl to the URL",
        "If its port is 465, set Encryption to SSL/TLS",
    )
    NEEDS_ENCRYPTION = (
        Retry.WAIT,
        "Write mailtos:// instead of mailto://. If the server needs no login, leave it out",
        "Set Encryption to STARTTLS. If the server needs no login, leave User name empty",
    )
    NEEDS_LOGIN = (
        Retry.WAIT,
        "The server needs a login, so add USER:PASSWORD@ to the URL",
        "The server needs a login, so enter a user name and a password",
    )
    LOGIN_NOT_OFFERED = (
        Retry.WAIT,
        "This port offers no login, so use port 587 or leave out USER:PASSWORD@",
        "This port offers no login, so use port 587 or leave the user name and the password empty",
    )
    LOGIN_REFUSED = (
        Retry.WAIT,
        "Check the user name and the password. Many providers accept only an app password, "
        "entered without spaces",
    )
    # Some servers check the sender only after they have read the message, as a spam filter does.
    SENDER_REFUSED = (
        Retry.SHORTEN,
        "Set from= in the URL to an address that belongs to this account",
        "Under From, enter an address that belongs to this account",
    )
    RECIPIENT_REFUSED = (
        Retry.WAIT,
        "Check the recipients in the URL",
        "Check the addresses under To",
    )


class Failure(NamedTuple):
    """A failed attempt to send a message. `text` is for the owner, and never decides anything."""

    cause: Cause
    text: str = ""
    # How long the service wants no further request.
    retry_after_s: float = 0.0
    # The IDs of the mail recipients who have not got the message, if others have.
    missed_recipients: frozenset[str] = frozenset()
