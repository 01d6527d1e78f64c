"""Apply the rules of `thirdvote.trust` to the TLS connections that apprise makes.

apprise cannot be given a context. Its services create their own through urllib3, paho-mqtt and
other libraries, whose defaults depend on the version. They all end up calling one of two methods.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from thirdvote.trust import apply_trust_rules

_is_enforced = ContextVar("is_enforced", default=False)


def _with_trust_rules(wrap: Callable[..., Any]) -> Callable[..., Any]:
    def wrap_with_rules(context: ssl.SSLContext, *args: Any, **kwargs: Any) -> Any:
        if _is_enforced.get():
            apply_trust_rules(context)
        return wrap(context, *args, **kwargs)

    return wrap_with_rules


_wrap_socket = _with_trust_rules(ssl.SSLContext.wrap_socket)
_wrap_bio = _with_trust_rules(ssl.SSLContext.wrap_bio)


@contextmanager
def enforce_trust_rules() -> Iterator[None]:
    """Apply the rules to each connection that this thread makes during the block."""
    ssl.SSLContext.wrap_socket = _wrap_socket  # type: ignore[method-assign]
    ssl.SSLContext.wrap_bio = _wrap_bio  # type: ignore[method-assign]
    token = _is_enforced.set(True)
    try:
        yield
    finally:
        _is_enforced.reset(token)
