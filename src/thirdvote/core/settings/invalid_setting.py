"""The public model of an invalid setting. Programs import it from `thirdvote.api.shapes`.

Its names are frozen, and its docstring is published in the OpenAPI document.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class WrongSetting:
    """An invalid setting that voting does not depend on.

    `text` describes the error, and `effect` says what does not work as a result.
    """

    effect: str
    text: str
    hint: str = ""

    @property
    def with_hint(self) -> str:
        """The effect, the error and the hint on one line, for the log."""
        return f"{self.effect}: {self.text} (hint: {self.hint})"
