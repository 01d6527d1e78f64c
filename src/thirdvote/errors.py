"""Exceptions shared by all packages, and conversions from OSError.

This module is also sent to cluster nodes, where it must run on Python 3.6.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager


def describe_error(error: Exception) -> str:
    """Return an error's description in lower case, such as "permission denied"."""
    return (getattr(error, "strerror", None) or str(error)).lower()


class ThirdvoteError(Exception):
    """The base class of thirdvote's exceptions."""


class UserError(ThirdvoteError):
    """An error that the user can fix.

    The message says what happened and why, and `hint` says what to do. If the hint ends with a
    command in backquotes, and can appear in the status, pass that command as `command` too.
    """

    def __init__(self, message: str, hint: str | None = None, command: str = "") -> None:
        super().__init__(message)
        self.hint = hint
        self.command = command

    @property
    def with_hint(self) -> str:
        """The message and the hint on one line, for the log."""
        return f"{self} (hint: {self.hint})" if self.hint else str(self)


class UsageError(UserError):
    """The command line is invalid. The exit status is 2."""


class NotFound(UserError):
    """The requested object, such as a cluster, does not exist."""


class TransientError(UserError):
    """An error that may clear by itself.

    The exit status is 75, after which the service manager restarts the program.
    """


# Exhausted resources may be freed, and a read-only or failing disk may be remounted.
_TRANSIENT_ERRNOS = frozenset(
    {
        errno.ENOSPC,
        errno.EDQUOT,
        errno.EROFS,
        errno.EIO,
        errno.ENOMEM,
        errno.EAGAIN,
        errno.EMFILE,
        errno.ENFILE,
        errno.ENOBUFS,
    }
)


@contextmanager
def convert_os_error(message: str, hint: str) -> Iterator[None]:
    """Convert an `OSError` into a `UserError`, appending its cause to `message`."""
    try:
        yield
    except OSError as error:
        raise UserError(f"{message} ({describe_error(error)})", hint) from None


def user_error_from(error: OSError, message: str, hint: str | None) -> UserError:
    """Return a `TransientError` if `error` may clear by itself, otherwise a `UserError`."""
    if error.errno in _TRANSIENT_ERRNOS:
        return TransientError(message, hint)
    return UserError(message, hint)
