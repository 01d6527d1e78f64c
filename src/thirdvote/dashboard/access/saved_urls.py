"""Read and write the files in which the Settings page saves URLs.

The URLs contain secrets, so the files are private. They are in the subdirectory `dashboard` of the
data directory, which backups include and the arbitrators of a group share. They are read on every
use, so a change needs no restart.
"""

from __future__ import annotations

import os
from pathlib import Path

from thirdvote.certificates import files
from thirdvote.core.settings import Settings

_FILE_LABEL = "list of saved URLs"


def read_saved(settings: Settings, name: str) -> str:
    """Return the text of the file `name` in the data directory, or "" if there is none.

    Raises:
        UserError: If the file cannot be read.
    """
    path = Path(settings.data, name)
    # Unlike `Path.exists`, this tolerates a directory that the user cannot search. Anyone may run
    # `thirdvote notify test --notify URL`.
    if not os.path.exists(path):  # noqa: PTH110
        return ""
    return files.read_text(path, _FILE_LABEL)


def write_saved(settings: Settings, name: str, text: str) -> None:
    """Replace the file `name` in the data directory atomically.

    Raises:
        UserError: If the file cannot be written.
    """
    path = Path(settings.data, name)
    files.ensure_private_directory(path.parent)
    files.write(path, text.encode(), files.KEY_MODE, _FILE_LABEL)
