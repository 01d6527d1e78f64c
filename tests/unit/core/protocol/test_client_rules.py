"""Tests that the client's protocol tables are complete and match the stock client."""

import pytest

from thirdvote.core.protocol.client_rules import (
    REQUIRED_FIELDS,
    SessionState,
    TlsChoice,
    negotiate_tls,
)
from thirdvote.core.protocol.client_session import HANDLERS
from thirdvote.core.protocol.codec import MESSAGE_SCHEMAS
from thirdvote.core.protocol.messages import MessageType
from thirdvote.types import TlsSupport

CLIENT_MESSAGES = {
    MessageType.PREINIT,
    MessageType.STARTTLS,
    MessageType.INIT,
    MessageType.SET_OPTION,
    MessageType.ECHO_REQUEST,
    MessageType.NODE_LIST,
    MessageType.ASK_FOR_VOTE,
    MessageType.VOTE_INFO_REPLY,
    MessageType.HEURISTICS_CHANGE,
}


def test_every_state_has_handlers():
    assert set(HANDLERS) == set(SessionState)


def test_no_state_handles_client_messages():
    for handlers in HANDLERS.values():
        assert not CLIENT_MESSAGES & set(handlers)


def test_every_server_message_has_a_handler():
    handled = set().union(*HANDLERS.values())
    assert handled == set(MessageType) - CLIENT_MESSAGES


def test_required_fields_exist_in_schema():
    for kind, names in REQUIRED_FIELDS.items():
        assert set(names) <= {name for _, name in MESSAGE_SCHEMAS[kind].fields}


@pytest.mark.parametrize(
    ("client_tls", "unsupported", "supported", "required"),
    [
        (TlsSupport.UNSUPPORTED, TlsChoice.PLAIN, TlsChoice.PLAIN, TlsChoice.INCOMPATIBLE),
        (TlsSupport.SUPPORTED, TlsChoice.PLAIN, TlsChoice.TLS, TlsChoice.TLS),
        (TlsSupport.REQUIRED, TlsChoice.INCOMPATIBLE, TlsChoice.TLS, TlsChoice.TLS),
    ],
)
def test_tls_negotiation_matches_stock_client(client_tls, unsupported, supported, required):
    assert negotiate_tls(client_tls, TlsSupport.UNSUPPORTED) is unsupported
    assert negotiate_tls(client_tls, TlsSupport.SUPPORTED) is supported
    assert negotiate_tls(client_tls, TlsSupport.REQUIRED) is required
