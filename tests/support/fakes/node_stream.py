"""The TCP connection of a fake node, which switches to TLS when the protocol requests it."""

import asyncio
import ssl

from thirdvote.common.net.tls import TlsStream
from thirdvote.core.portable.quorum_device import SERVER_NAME
from thirdvote.core.protocol.client_rules import DisconnectCause
from thirdvote.errors import describe_error

READ_CHUNK_BYTES = 65_536


class NodeStream(asyncio.Protocol):
    """A byte stream to the arbitrator.

    It calls `on_connected`, `on_data`, `on_secured` and `on_lost` of its handler, until `close`
    or `abort` is called. After a TLS failure it stays open, and the handler must close it.
    """

    def __init__(self, context, handler):
        self._context = context
        self._handler = handler
        self._transport = None
        self._tls = None

    @property
    def socket(self):
        """The connected socket, or None."""
        return None if self._transport is None else self._transport.get_extra_info("socket")

    def write(self, data):
        """Send data, encrypted if the TLS handshake is complete."""
        if self._transport is None:
            return
        if self._is_secure():
            self._tls.write(data)
            self._flush_tls()
        else:
            self._transport.write(data)

    def begin_tls(self, early_data):
        """Start the TLS handshake, with any TLS data that has already arrived."""
        self._tls = TlsStream(self._context, SERVER_NAME)
        self._receive_tls(early_data)

    def close(self):
        """Shut down TLS and close the connection."""
        if self._transport is None:
            return
        if self._is_secure():
            self._tls.close()
            self._flush_tls()
        self._transport.close()
        self._transport = None

    def abort(self):
        """Close the connection without shutting down TLS, as a killed process would."""
        if self._transport is not None:
            self._transport.abort()
            self._transport = None

    def connection_made(self, transport):
        self._transport = transport
        self._handler.on_connected()

    def data_received(self, data):
        if self._tls is None:
            self._handler.on_data(data)
        else:
            self._receive_tls(data)

    def connection_lost(self, error):
        if self._transport is None:
            return  # The handler closed the stream itself.
        self._transport = None
        reason = describe_error(error) if error else "the arbitrator closed the connection"
        self._handler.on_lost(DisconnectCause.END_OF_STREAM, reason)

    def _is_secure(self):
        return self._tls is not None and self._tls.established

    def _receive_tls(self, data):
        try:
            self._tls.feed(data)
            if not self._tls.established and self._tls.do_handshake():
                self._check_server_name()
                self._handler.on_secured()
            # The handler may close the stream in any call.
            while self._transport is not None and self._tls.established:
                plaintext = self._tls.read(READ_CHUNK_BYTES)
                if not plaintext:
                    break
                self._handler.on_data(plaintext)
        except ssl.SSLError as error:
            self._flush_tls()  # Send the TLS alert before the handler closes the stream.
            self._handler.on_lost(DisconnectCause.TLS_FAILED, f"TLS failed: {error}")
        else:
            self._flush_tls()

    def _check_server_name(self):
        """Raise SSLError if the verified certificate lacks the name that real nodes expect."""
        if self._context.verify_mode is ssl.CERT_NONE:
            return
        names = [name.decode().lower() for name in self._tls.certificate_names()]
        if SERVER_NAME.lower() not in names:
            raise ssl.SSLError(f"the arbitrator's certificate is for {names}")

    def _flush_tls(self):
        data = self._tls.data_to_send()
        if data and self._transport is not None:
            self._transport.write(data)
