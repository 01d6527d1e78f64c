"""Verify other people's TLS servers, in the same way on every Python.

Python's defaults depend on its version, so all clients of such servers get their context here. Like
curl, they accept a home-made CA, and an intermediate CA without its root.

Nodes verify the arbitrator by other rules, because its certificate has no host name.
"""

from __future__ import annotations

import ssl
from pathlib import Path


def create_verifying_context(ca_file: str | Path | None = None) -> ssl.SSLContext:
    """Return a client context that trusts only `ca_file`, or else the system's CAs.

    Raises:
        OSError: If `ca_file` cannot be read, or has no certificate.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    apply_trust_rules(context)
    if ca_file is None:
        context.load_default_certs()
    else:
        context.load_verify_locations(ca_file)
    return context


def apply_trust_rules(context: ssl.SSLContext) -> None:
    """Make a client context judge certificates by our rules. This does not change its CAs."""
    # From Python 3.13, the default rejects a CA without a key usage extension, which is what a
    # plain `openssl req -x509` creates.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    # Before Python 3.13, the default rejects a trusted CA that is an intermediate one.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
