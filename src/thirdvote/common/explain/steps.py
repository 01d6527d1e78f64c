"""Derive the text forms of advice from its steps.

Code that acts on advice reads the fields of a `Step`, never its wording. When you write steps:

- Make it safe to stop after any step, because a shortened message keeps only the first ones. A
  warning belongs in the `caution` of the step that it is about.
- Do not start a text with a name, because its first letter is capitalised.
- Use a cluster's name only in `command`. It may contain backticks, which mark up the other fields.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import StrEnum

from thirdvote.api.shapes import Step

Steps = tuple[Step, ...]

# Replaces advice of which not even the first warning fits.
TOO_LONG_TEXT = "see the dashboard"


class StepAction(StrEnum):
    """The values of `Step.action`. That field is a string, so that old clients accept new ones."""

    RELEASE = "release"
    TAKE_OVER = "take-over"


def capitalize(text: str) -> str:
    """Capitalise the first letter. Unlike `str.capitalize`, leave the others alone."""
    return text[:1].upper() + text[1:]


def format_paragraph(steps: Steps) -> str:
    """Return all steps in one line, without an initial capital or a final full stop."""
    clauses = []
    for step, step_clauses in _list_clauses(steps):
        clauses += step_clauses
        if step.command:
            clauses.append(f"run `{step.command}` on {_format_host(step)}")
    return _join_clauses(clauses)


def format_short_paragraph(steps: Steps, max_length: int) -> str:
    """Return as many whole steps as fit, or else the first title with its caution."""
    paragraph = format_paragraph(steps)
    if len(paragraph) <= max_length:
        return paragraph
    candidates = [steps[:count] for count in range(len(steps) - 1, 0, -1)]
    candidates.append((Step(title=steps[0].title, caution=steps[0].caution),))
    texts = (f"{format_paragraph(candidate)}. …" for candidate in candidates)
    return next((text for text in texts if len(text) <= max_length), TOO_LONG_TEXT)


def format_instructions(steps: Steps) -> list[str]:
    """Return one line for each step, without its command. Several steps are numbered."""
    lines = []
    for number, (step, clauses) in enumerate(_list_clauses(steps), start=1):
        line = f"{_join_clauses(clauses)}."
        if step.command:
            line += f" Run this on {_format_host(step)}:"
        lines.append(f"{number}. {capitalize(line)}" if len(steps) > 1 else line)
    return lines


def format_blocks(steps: Steps, label: str) -> list[str]:
    """Return a block of lines for each step. The first block starts with `label`."""
    blocks = [
        f"{instruction}\n   {step.command}" if step.command else instruction
        for step, instruction in zip(steps, format_instructions(steps), strict=True)
    ]
    if blocks:
        separator = "\n" if len(blocks) > 1 else " "
        blocks[0] = f"{label}{separator}{blocks[0]}"
    return blocks


def _list_clauses(steps: Steps) -> Iterator[tuple[Step, list[str]]]:
    for step in steps:
        title = step.title
        loss = ""
        if step.last_resort is not None:
            # Plain text has no red box, so each of these steps repeats when it applies.
            title = f"{step.last_resort.case}: {title}"
            if step.command:
                loss = _join_clauses([step.last_resort.warning, step.last_resort.loss])
        reference = f"see '{step.manual.heading}' in the manual" if step.manual else ""
        yield step, list(filter(None, [title, loss, step.caution, step.text, reference]))


def _join_clauses(clauses: list[str]) -> str:
    return ". ".join([*clauses[:1], *map(capitalize, clauses[1:])])


def _format_host(step: Step) -> str:
    return step.host or "the arbitrator"
