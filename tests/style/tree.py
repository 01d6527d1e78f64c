"""List and parse the files of the checkout."""

import ast
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "src" / "thirdvote"
CODE_DIRS = ("src", "tests", "bench", "scripts")
TEXT_DIRS = (*CODE_DIRS, "docs", "requirements", ".ci")
TEXT_SUFFIXES = frozenset({"", ".py", ".md", ".txt", ".toml", ".sh", ".cfg", ".yml", ".yaml"})


@dataclass(frozen=True)
class Module:
    """A source file. `name` is "cli.main" for `thirdvote.cli.main`."""

    path: Path
    name: str

    @cached_property
    def nodes(self):
        """All nodes of the syntax tree."""
        return tuple(ast.walk(ast.parse(self.path.read_bytes())))


@cache
def package_modules():
    """Return all modules of the `thirdvote` package."""
    paths = sorted(PACKAGE.rglob("*.py"))
    return tuple(Module(path, _module_name(path)) for path in paths)


def python_files():
    """Return the Python files of the package, tests, benchmarks and scripts."""
    return [path for directory in CODE_DIRS for path in sorted((ROOT / directory).rglob("*.py"))]


def text_files():
    """Return the source, documentation and configuration files."""
    nested = [path for directory in TEXT_DIRS for path in sorted((ROOT / directory).rglob("*"))]
    return [path for path in [*sorted(ROOT.iterdir()), *nested] if _is_text_file(path)]


def format_location(path, line):
    """Return "path:line", with the path relative to the checkout."""
    return f"{path.relative_to(ROOT)}:{line}"


def _is_text_file(path):
    is_hidden = path.name.startswith(".") and path.name != ".gitignore"
    return (
        path.is_file()
        and not is_hidden
        and path.suffix in TEXT_SUFFIXES
        and "__pycache__" not in path.parts
    )


def _module_name(path):
    parts = path.relative_to(PACKAGE).with_suffix("").parts
    return ".".join(part for part in parts if part != "__init__")
