"""Derive the text forms of advice from its steps.

Code that acts on advice reads the fields of a `Step`, never its wording. When you write steps:

- Make it safe to stop after any step, because a shortened message keeps only the first ones. A
  warning belongs in the `caution` of the step that it is about.
- A notification has only the first step's title and caution. Keep them short, and free of commands.
- Cover the likely cause, and link to the manual for rare ones.
- Do not start a text with a name, because its first letter is capitalised.
- Use a cluster's name only in `command`. It may contain backticks, which mark up the other fields.
"""

from __future__ import annotations

import re
from dataclasses import replace
from enum import StrEnum

from thirdvote.api.shapes import ManualSection, Step
from thirdvote.core.model.node_names import NodeNames, join_words

Steps = tuple[Step, ...]

# Replaces advice of which not even the first warning fits.
TOO_LONG_TEXT = "see the dashboard"


class StepAction(StrEnum):
    """The values of `Step.action`. That field is a string, because the API may add values."""

    RELEASE = "release"
    TAKE_OVER = "take-over"
    MAY_BE_OFF = "may-be-off"
    RECONNECT = "reconnect"
    REMOVE = "remove"
    # The dashboard can do these itself, so it shows a link instead of the command.
    OPEN_ENROLMENT = "open-enrolment"
    SHOW_PROBLEMS = "show-problems"
    SHOW_VOTES = "show-votes"


def with_manual(steps: Steps, section: ManualSection) -> Steps:
    """Link the first step to a section of the manual, unless a step has a link already."""
    if not steps or any(step.manual for step in steps):
        return steps
    return replace(steps[0], manual=section), *steps[1:]


def format_paragraph(steps: Steps) -> str:
    """Return all steps in one line, without an initial capital or a final full stop."""
    return _join_clauses([*map(_format_inline, steps), _format_reference(steps)])


def format_short_paragraph(steps: Steps, max_length: int) -> str:
    """Return as many whole steps as fit, or else the first title with its caution."""
    paragraph = format_paragraph(steps)
    if len(paragraph) <= max_length:
        return paragraph
    candidates = [steps[:count] for count in range(len(steps), 0, -1)]
    candidates.append((Step(title=steps[0].title, caution=steps[0].caution),))
    texts = (_join_clauses([*map(_format_inline, candidate), "…"]) for candidate in candidates)
    return next((text for text in texts if len(text) <= max_length), TOO_LONG_TEXT)


def format_list(steps: Steps) -> str:
    """Return a line for each step and each command, and a last one that refers to the manual."""
    lines = []
    for number, step in enumerate(steps, start=1):
        line = f"{_format_prose(step)}."
        if step.command:
            line += f" Run this on {_format_host(step)}:\n   {step.command}"
        lines.append(f"{number}. {capitalize(line)}" if len(steps) > 1 else line)
    if reference := _format_reference(steps):
        lines.append(f"{capitalize(reference)}.")
    return "\n".join(lines)


def _format_reference(steps: Steps) -> str:
    headings = dict.fromkeys(f"'{step.manual.heading}'" for step in steps if step.manual)
    return f"in the manual, see {join_words(list(headings))}" if headings else ""


def _format_inline(step: Step) -> str:
    command = f"run `{step.command}` on {_format_host(step)}" if step.command else ""
    return _join_clauses([_format_prose(step), command])


def _format_prose(step: Step) -> str:
    clauses = [step.title]
    if step.last_resort is not None:
        # Plain text has no red box, so each of these steps repeats when it applies.
        clauses = [f"{step.last_resort.case}: {step.title}"]
        if step.command:
            clauses += [step.last_resort.warning, step.last_resort.loss]
    return _join_clauses([*clauses, step.caution, step.text])


def _join_clauses(clauses: list[str]) -> str:
    first, *others = clauses
    return ". ".join([first, *(capitalize(clause) for clause in others if clause)])


def _format_host(step: Step) -> str:
    return step.host or "the arbitrator"


def capitalize(clause: str, names: NodeNames | None = None) -> str:
    """Capitalize a clause, unless it starts with one of `names` or a setting's name."""
    starts_with_node_name = clause.startswith(tuple((names or {}).values()))
    starts_with_plain_word = re.match(r"[a-z]+\b(?![._-]\w)", clause)
    if starts_with_plain_word and not starts_with_node_name:
        return clause[:1].upper() + clause[1:]
    return clause
