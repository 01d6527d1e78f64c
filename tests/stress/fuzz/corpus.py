"""The saved corpus: inputs that increased coverage in earlier runs.

Each target has one file, with one Python bytes literal per line.
"""

import ast
from pathlib import Path

CORPUS_DIRECTORY = Path(__file__).parent / "corpus"


def read(name):
    """Return the saved inputs of a target."""
    path = CORPUS_DIRECTORY / f"{name}.inputs"
    if not path.exists():
        return []
    return [ast.literal_eval(line) for line in path.read_text("ascii").splitlines()]


def write(name, inputs):
    """Replace the saved inputs of a target, shortest first."""
    CORPUS_DIRECTORY.mkdir(exist_ok=True)
    lines = [f"{data!r}\n" for data in sorted(set(inputs), key=lambda data: (len(data), data))]
    (CORPUS_DIRECTORY / f"{name}.inputs").write_text("".join(lines), "ascii")
