"""Report that an optional part of thirdvote is not installed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from thirdvote.errors import UserError

OPTIONAL_PACKAGES = ("extras", "sim")


class NotInstalledError(UserError):
    """A feature needs a package of thirdvote that has been removed."""

    def __init__(self, module: str) -> None:
        super().__init__(f"this needs {module}, which is not installed", "install thirdvote again")


@contextmanager
def optional_import() -> Iterator[None]:
    """Raise `NotInstalledError` if the block imports a missing extra or the missing simulator."""
    try:
        yield
    except ModuleNotFoundError as error:
        module = error.name or ""
        package, _, submodule = module.partition(".")
        if package == "thirdvote" and submodule.startswith(OPTIONAL_PACKAGES):
            raise NotInstalledError(module) from None
        raise
