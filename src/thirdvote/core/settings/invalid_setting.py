"""The model of an invalid setting.

`thirdvote.api.shapes` exports it, so its names stay, and the OpenAPI document has its docstring.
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
