"""Play one scenario against both servers and a model of each, and explain every difference.

After each action, and for each node:

1. The stock server must send what the model with all defects sends.
2. thirdvote must send what the model without defects sends.

The servers then differ only where the models do, which is in the listed defects. Switching off one
defect at a time shows which of them a scenario triggered.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from dataclasses import dataclass, fields

from tests.stress.lockstep.model import Model, StockCrashError
from tests.stress.lockstep.model_ffsplit import FfsplitModel
from tests.stress.lockstep.model_fixed_lms import FixedLmsModel, FixedTwoNodeLmsModel
from tests.stress.lockstep.model_stock_lms import LmsModel, TwoNodeLmsModel
from tests.stress.lockstep.player import MessagesBySlot, Player, decode_message, play_all
from tests.stress.lockstep.scenario import SendMessage
from tests.stress.lockstep.servers import HEARTBEAT_MS, ServerDiedError
from thirdvote.types import Algorithm, TieBreaker, Vote

# Defects that can be switched off individually. For S19, S20 and S22, see `model_stock_lms`.
SWITCHES: dict[Algorithm, tuple[str, ...]] = {
    Algorithm.FFSPLIT: ("S3", "S5", "S12", "S14", "S15", "S21", "L1"),
    Algorithm.LMS: ("S5", "S16", "S17", "S18"),
    Algorithm.TWO_NODE_LMS: ("S5", "S21"),
}

ModelFactory = Callable[[TieBreaker, Collection[str]], Model]
STOCK_MODELS: dict[Algorithm, ModelFactory] = {
    Algorithm.FFSPLIT: FfsplitModel,
    Algorithm.LMS: LmsModel,
    Algorithm.TWO_NODE_LMS: TwoNodeLmsModel,
}
OUR_MODELS: dict[Algorithm, ModelFactory] = {
    Algorithm.FFSPLIT: FfsplitModel,
    Algorithm.LMS: FixedLmsModel,
    Algorithm.TWO_NODE_LMS: FixedTwoNodeLmsModel,
}

STALE_VOTE_DEFECTS = "S19/S20/S22"

# The stock server re-evaluates a waiting lms node every quarter of a heartbeat interval. Three
# rounds resolve everything that can be resolved.
TIMER_WAIT_S = 3.5 * HEARTBEAT_MS / 4 / 1000
# How long a busy machine may delay the stock server's messages.
LATE_MESSAGE_TIMEOUT_S = 5.0


@dataclass(frozen=True)
class Report:
    """The result of comparing the servers on one scenario."""

    actions: int
    # The number of actions after which the two servers sent different messages.
    differing: int
    defects: frozenset[str]
    crashed: bool


class DivergenceError(AssertionError):
    """A server sent something other than what its model predicts."""

    def __init__(self, server_name, index, scenario, actual, expected):
        self.server_name = server_name
        self.index = index
        lines = [
            f"seed {scenario.seed}, {scenario.algorithm.name}, {scenario.tie_breaker}: "
            f"{server_name} is not as its model says at action {index}"
        ]
        for number, action in enumerate(scenario.actions[: index + 1]):
            lines.append(f"  {number:3} {_format_action(action)}")
        lines += _format_differences(actual, expected)
        super().__init__("\n".join(lines))


def stock_model(scenario, without=()):
    """Return a model of the stock server with all defects except those in `without`."""
    return STOCK_MODELS[scenario.algorithm](
        scenario.tie_breaker, set(SWITCHES[scenario.algorithm]) - set(without)
    )


def thirdvote_model(scenario):
    """Return a model without defects."""
    return OUR_MODELS[scenario.algorithm](scenario.tie_breaker, ())


def check_thirdvote(scenario, server, name=b"c"):
    """Return thirdvote's messages for each action, checked against the defect-free model."""
    thirdvote = Player(server, name)
    model = Player(thirdvote_model(scenario), name)
    transcript: list[MessagesBySlot] = []
    for index, action in enumerate(scenario.actions):
        actual = thirdvote.play(action)
        expected = model.play(action)
        if actual != expected:
            raise DivergenceError("our server", index, scenario, actual, expected)
        transcript.append(actual)
    return transcript


def check_stock(scenario, server, name):
    """Return the stock server's messages for each action, checked against its model.

    The transcript ends early if the model predicts a crash.
    """
    wait_s = 0.0 if scenario.algorithm is Algorithm.FFSPLIT else TIMER_WAIT_S
    stock = Player(server, name, wait_s)
    model = Player(stock_model(scenario), name, wait_s)
    transcript: list[MessagesBySlot] = []
    for index, action in enumerate(scenario.actions):
        try:
            expected = model.play(action)
        except StockCrashError:
            _trigger_crash(stock, scenario, index)
            return transcript
        actual = stock.play(action)
        deadline = time.monotonic() + LATE_MESSAGE_TIMEOUT_S
        while wait_s and actual != expected and time.monotonic() < deadline:
            stock.collect_late(actual)
        if actual != expected:
            raise DivergenceError("the stock server", index, scenario, actual, expected)
        transcript.append(actual)
    return transcript


def compare(scenario, stock, thirdvote, name):
    """Check both servers against their models, using `name` as the cluster name."""
    stock_transcript = check_stock(scenario, stock, name)
    our_transcript = check_thirdvote(scenario, thirdvote, name)
    differing = sum(
        stock_messages != our_messages
        for stock_messages, our_messages in zip(stock_transcript, our_transcript, strict=False)
    )
    crashed = len(stock_transcript) < len(scenario.actions)
    return Report(
        len(scenario.actions),
        differing,
        _defects_in(scenario) if differing or crashed else frozenset(),
        crashed,
    )


def _defects_in(scenario):
    """Return the defects that affect the stock server's messages in this scenario."""
    switches = SWITCHES[scenario.algorithm]
    baseline = _transcript(scenario, ())
    defects = {defect for defect in switches if _transcript(scenario, (defect,)) != baseline}
    # A difference that remains with all switches off is due to stale votes.
    is_lms = scenario.algorithm is not Algorithm.FFSPLIT
    if is_lms and _transcript(scenario, switches) != _our_transcript(scenario):
        defects.add(STALE_VOTE_DEFECTS)
    assert defects, f"seed {scenario.seed}: the servers differ, and no defect says why"
    return frozenset(defects)


def _transcript(scenario, without):
    """Return the stock model's messages, or None if it crashes."""
    try:
        return play_all(scenario, stock_model(scenario, without), b"c", TIMER_WAIT_S)
    except StockCrashError:
        return None


def _our_transcript(scenario):
    return play_all(scenario, thirdvote_model(scenario), b"c")


def _trigger_crash(stock, scenario, index):
    """Play the action that crashes the stock server.

    The crash goes unnoticed here if no other node is connected. `Runner` replaces the server.
    """
    try:
        stock.play(scenario.actions[index])
    except ServerDiedError:
        return


def _format_action(action):
    if not isinstance(action, SendMessage):
        return repr(action)
    message = action.message
    parts = []
    for field in fields(message):
        value = getattr(message, field.name)
        if not field.name.startswith("supported_") and value not in (None, ()):
            parts.append(f"{field.name}={_format_value(value)}")
    return f"{action.slot}: {message.type.name} {' '.join(parts)}"


def _format_value(value):
    if isinstance(value, tuple):
        return ",".join(str(entry.node_id) for entry in value)
    return value.name if isinstance(value, Vote) else str(value)


def _format_differences(actual, expected):
    lines = []
    for slot in sorted(actual.keys() | expected.keys()):
        if actual.get(slot) != expected.get(slot):
            actual_messages = [decode_message(data) for data in actual.get(slot, [])]
            expected_messages = [decode_message(data) for data in expected.get(slot, [])]
            padding = " " * len(str(slot))
            lines.append(f"  node {slot} hears  {actual_messages}")
            lines.append(f"  instead of {padding}   {expected_messages}")
    return lines
