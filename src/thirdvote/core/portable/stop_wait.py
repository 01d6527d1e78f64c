"""What `thirdvote ok-to-stop` and `thirdvote-cluster ok-to-stop` share: lines, statuses and waits.

`core/model/ok_to_stop.py` defines the answer's fields, but does not run on nodes.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

HTTPS_PATH = "/ok-to-stop"

# The response to that request has a header for each of these fields that is set, percent-encoded.
HEADERS_BY_FIELD = {
    "verdict": "Thirdvote-Verdict",
    "why": "Thirdvote-Why",
    "because": "Thirdvote-Because",
    "wait_s": "Thirdvote-Wait",
    "turn": "Thirdvote-Turn",
}

# By verdict, from the best to the worst. 75 is EX_TEMPFAIL in sysexits.h.
EXIT_STATUSES = {"yes": 0, "not-yet": 75, "no": 1}

# This is far below the idle limits of the control socket and of the enrolment process.
POLL_INTERVAL_S = 2.0

SCOPE_TEXT = "a yes is about quorum, not guests, and applies to one machine at a time"
REMEDY_HINT = "'Why the answer is no' in the manual says what to do"

_NO_ANSWER = "no-answer"


@dataclass(frozen=True)
class Answer:
    """An `OkToStop`, and the arbitrator's token for the `turn` if another machine has it."""

    verdict: str
    why: str = ""
    because: str = ""
    wait_s: float | None = None
    not_before: str | None = None
    turn: str | None = None


def build_refusal(error: Exception) -> Answer:
    """Return the "no" that stands for a missing answer."""
    return Answer("no", _NO_ANSWER, str(error))


def format_answer(answer: Answer, format_wait: Callable[[float], str]) -> str:
    """Return one line that starts with "yes", "not yet" or "no"."""
    because = answer.because or "the other machines keep quorum"
    when = f" (not before {format_wait(answer.wait_s)})" if answer.wait_s else ""
    return f"{answer.verdict.replace('-', ' ')}: {because}{when}"


def wait_for_yes(
    ask: Callable[[str | None], Answer],
    show: Callable[[Answer], None],
    wait_s: float,
    clock: Callable[[], float],
    sleep: Callable[[float], None],
) -> Answer:
    """Ask at least once, show each new reason, and return the last answer.

    `ask` receives the token of the turn that is being waited for, if any.
    """
    deadline = clock() + wait_s
    turn = None
    shown = None
    while True:
        answer = ask(turn)
        # The machine that had the turn may still shut down, and a new process would not know that.
        has_lost_turn = turn is not None and answer.why in (_NO_ANSWER, "turn-lapsed")
        if has_lost_turn and answer.why == _NO_ANSWER:
            because = f"another machine may still be about to stop, and {answer.because}"
            answer = Answer("no", _NO_ANSWER, because)
        reason = (answer.verdict, answer.because)
        if reason != shown:
            show(answer)
            shown = reason
        left_s = deadline - clock()
        if answer.verdict == "yes" or has_lost_turn or left_s <= 0:
            return answer
        turn = answer.turn
        sleep(min(POLL_INTERVAL_S, left_s))
