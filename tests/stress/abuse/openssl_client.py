"""A ctypes client for OpenSSL, because Python's `ssl` cannot update keys or renegotiate."""

import ctypes
import ctypes.util
from functools import cache

PEM = 1
SET_MAXIMUM_VERSION = 124
TLS_1_2 = 0x0303
# SSL_KEY_UPDATE_REQUESTED: the peer must update its keys too.
UPDATE_REQUESTED = 1


class OpensslError(OSError):
    """An OpenSSL call failed, possibly because the peer closed the connection."""


@cache
def library():
    """Load libssl, and declare the functions that return pointers."""
    name = ctypes.util.find_library("ssl")
    assert name is not None, "Python has no ssl module without it"
    libssl = ctypes.CDLL(name)
    for function in ("TLS_client_method", "SSL_CTX_new", "SSL_new"):
        getattr(libssl, function).restype = ctypes.c_void_p
    return libssl


class OpensslClient:
    """A TLS client on a blocking socket, which must outlive it."""

    def __init__(self, connected, certificate, tls_1_2=False):
        ssl = library()
        self._context = ctypes.c_void_p(ssl.SSL_CTX_new(ctypes.c_void_p(ssl.TLS_client_method())))
        path = str(certificate).encode()
        if tls_1_2:
            self._check(
                ssl.SSL_CTX_ctrl(self._context, SET_MAXIMUM_VERSION, ctypes.c_long(TLS_1_2), None)
            )
        self._check(ssl.SSL_CTX_use_certificate_chain_file(self._context, path))
        self._check(ssl.SSL_CTX_use_PrivateKey_file(self._context, path, PEM))
        self._connection = ctypes.c_void_p(ssl.SSL_new(self._context))
        self._check(ssl.SSL_set_fd(self._connection, connected.fileno()))

    def handshake(self):
        self._check(library().SSL_connect(self._connection))

    def update_keys(self):
        """Update the TLS 1.3 keys, and ask the peer to do the same."""
        self._check(library().SSL_key_update(self._connection, UPDATE_REQUESTED))
        self._check(library().SSL_do_handshake(self._connection))

    def renegotiate(self):
        """Request a TLS 1.2 renegotiation, and return whether it succeeded."""
        self._check(library().SSL_renegotiate(self._connection))
        return int(library().SSL_do_handshake(self._connection)) == 1

    def close(self):
        library().SSL_free(self._connection)
        library().SSL_CTX_free(self._context)

    def _check(self, result):
        if result != 1:
            raise OpensslError(f"OpenSSL returned {result}")
