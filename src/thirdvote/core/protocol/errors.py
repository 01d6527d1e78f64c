"""The protocol's error codes, and the exceptions that the server answers with them."""

from __future__ import annotations

from enum import IntEnum
from typing import ClassVar

from thirdvote.errors import ThirdvoteError


class ReplyCode(IntEnum):
    """Values of the option REPLY_ERROR_CODE."""

    NO_ERROR = 0
    UNSUPPORTED_NEEDED_MESSAGE = 1
    UNSUPPORTED_NEEDED_OPTION = 2
    TLS_REQUIRED = 3
    UNSUPPORTED_MESSAGE = 4
    MESSAGE_TOO_LONG = 5
    PREINIT_REQUIRED = 6
    OPTION_MISSING = 7
    UNEXPECTED_MESSAGE = 8
    UNDECODABLE = 9
    INTERNAL_ERROR = 10
    INIT_REQUIRED = 11
    UNSUPPORTED_ALGORITHM = 12
    INVALID_HEARTBEAT = 13
    UNSUPPORTED_FOR_ALGORITHM = 14
    TIE_BREAKER_DIFFERS = 15
    ALGORITHM_DIFFERS = 16
    DUPLICATE_NODE_ID = 17
    INVALID_CONFIG_LIST = 18
    INVALID_MEMBERSHIP_LIST = 19


class ProtocolError(ThirdvoteError):
    """The peer sent an invalid message. The server replies with `code` and stays connected."""

    code: ClassVar[ReplyCode] = ReplyCode.INTERNAL_ERROR


class DecodeError(ProtocolError):
    """A message body is malformed.

    `sequence_number` is None unless the message's sequence number was read before the error.
    """

    code = ReplyCode.UNDECODABLE

    def __init__(self, message: str, sequence_number: int | None = None) -> None:
        super().__init__(message)
        self.sequence_number = sequence_number


class InvalidConfigList(ProtocolError):
    """A node's list of configured nodes is unusable."""

    code = ReplyCode.INVALID_CONFIG_LIST


class InvalidMembershipList(ProtocolError):
    """A node's list of the members of its ring is unusable."""

    code = ReplyCode.INVALID_MEMBERSHIP_LIST


class UnsupportedAlgorithm(ProtocolError):
    """The requested algorithm cannot serve this node."""

    code = ReplyCode.UNSUPPORTED_ALGORITHM


class UnsupportedForAlgorithm(ProtocolError):
    """The cluster's algorithm does not support this message."""

    code = ReplyCode.UNSUPPORTED_FOR_ALGORITHM
