"""Load the bytes recorded from the stock programs, without using the codec under test."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

VECTOR_DIR = Path(__file__).parent

# Option names and values in wire order, as decoded by the tool that recorded the vector.
Options = list[tuple[str, Any]]


@dataclass(frozen=True)
class MessageVector:
    """An encoded message, with the name of its type and its decoded options."""

    name: str
    data: bytes
    message: str
    options: Options


@dataclass(frozen=True)
class Step:
    """The bytes that the client sent, and all messages that the server sent in reply."""

    client: bytes
    server: tuple[bytes, ...]


@dataclass(frozen=True)
class Exchange:
    """A recorded conversation between one client and the stock server."""

    name: str
    steps: tuple[Step, ...]
    server_closed: bool


def message_vectors():
    """Return all captured and encoded messages from messages.json."""
    content = _load_json("messages.json")
    captured = [
        (f"{index}-{entry['capture']}-{entry['msg']}", entry)
        for index, entry in enumerate(content["captured"])
    ]
    encoded = [(entry["name"], entry) for entry in content["encoded"]]
    return [
        MessageVector(
            name,
            bytes.fromhex(entry["hex"]),
            entry["msg"],
            [(option, value) for option, value in entry["options"]],
        )
        for name, entry in captured + encoded
    ]


def exchanges():
    """Return all conversations from exchanges.json."""
    return [
        Exchange(entry["name"], tuple(map(_parse_step, entry["steps"])), entry["server_closed"])
        for entry in _load_json("exchanges.json")["exchanges"]
    ]


def _parse_step(step):
    replies = tuple(bytes.fromhex(reply["hex"]) for reply in step["server"])
    return Step(_parse_client_bytes(step["client"]), replies)


def _parse_client_bytes(client):
    """Return the client's bytes. Long messages are stored as a prefix, and padded with zeros."""
    if "hex" in client:
        return bytes.fromhex(client["hex"])
    total: int = client["total_bytes"]
    return bytes.fromhex(client["hex_prefix"]).ljust(total, b"\0")


def _load_json(name):
    return json.loads((VECTOR_DIR / name).read_text(encoding="utf-8"))
