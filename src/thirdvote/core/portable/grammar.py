"""Choose the singular or plural form of a verb."""

from __future__ import annotations

from collections.abc import Sized


def is_or_are(subjects: Sized) -> str:
    """Return "is" for exactly one subject, otherwise "are"."""
    return "is" if len(subjects) == 1 else "are"


def has_or_have(subjects: Sized) -> str:
    """Return "has" for exactly one subject, otherwise "have"."""
    return "has" if len(subjects) == 1 else "have"
