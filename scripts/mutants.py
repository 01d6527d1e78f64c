"""Report the mutants that survived `mutmut run`, except those that are marked as equivalent.

mutmut numbers the mutants of a function, so any edit renames them. This script identifies a mutant
by its function and its changed line instead, as do the files in tests/mutants.

For each survivor:

- If a test is missing, state a consequence, such as "withheld at 79 s, granted at 81 s". Constants
  and properties are not mutated, so do not import the figures. Similar fields, and `any` and `all`,
  are not swapped, so use values that distinguish them.
- If no caller can observe the change, list it with the reason in `tests/mutants`.
- Never remove a wait only because no test fails without it.
"""

from __future__ import annotations

import ast
import json
import re
import sys
import tomllib
from collections import Counter
from pathlib import Path

ROOT = Path(__file__).parents[1]
MUTATED_DIRECTORY = ROOT / "build/mutants/src/thirdvote"
EQUIVALENTS_DIRECTORY = ROOT / "tests/mutants"

# mutmut names its copies of a function like x_step__mutmut_3, or xǁClassǁstep__mutmut_3.
COPY_NAME = re.compile(r"x[_ǁ](?P<function>.+)__mutmut_(?P<number>\d+|orig)")

# The exit statuses that mutmut records if all tests passed, and if no test calls the function.
SURVIVED_STATUSES = (0, 5, 33)
# The exit status if a test failed or timed out. Any other failure says nothing about the tests.
KILLED_STATUS = 1


def describe_mutants(mutated_source: str) -> dict[str, str]:
    """Return a description such as "Class.method: changed line" for each of mutmut's names."""
    originals: dict[str, list[str]] = {}
    descriptions = {}
    counts = Counter[str]()
    for node in ast.walk(ast.parse(mutated_source)):
        if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        if not (match := COPY_NAME.fullmatch(node.name)):
            continue
        function = match["function"].replace("ǁ", ".")
        lines = ast.unparse(node).replace(node.name, "", 1).splitlines()
        if match["number"] == "orig":
            originals[function] = lines
            continue
        description = f"{function}: {_describe_change(originals[function], lines)}"
        counts[description] += 1
        suffix = f" #{counts[description]}" if counts[description] > 1 else ""
        descriptions[node.name] = description + suffix
    return descriptions


def _describe_change(original: list[str], mutated: list[str]) -> str:
    if len(mutated) < len(original):
        # Only a case of a match statement is ever deleted.
        pairs = zip(original, [*mutated, ""], strict=False)
        return "without " + next(old for old, new in pairs if old != new).strip()
    changed = (new for old, new in zip(original, mutated, strict=False) if old != new)
    return next(changed, "no change").strip()


def read_equivalents(module: str) -> set[str]:
    """Return the descriptions of the module's mutants that cannot change its behaviour."""
    path = EQUIVALENTS_DIRECTORY / f"{module}.toml"
    groups = tomllib.loads(path.read_text(encoding="utf-8"))["equivalent"] if path.exists() else []
    return {mutant for group in groups for mutant in group["mutants"]}


def report_module(source: Path) -> tuple[int, int]:
    """Print a module's survivors, and return how many mutants were killed and how many survived."""
    results = json.loads(Path(f"{source}.meta").read_text(encoding="utf-8"))["exit_code_by_key"]
    descriptions = describe_mutants(source.read_text(encoding="utf-8"))
    equivalents = read_equivalents(source.stem)
    killed = 0
    survived = 0
    for name, status in results.items():
        description = descriptions[name.rpartition(".")[2]]
        if status is None:
            continue
        if status == KILLED_STATUS:
            killed += 1
            if description in equivalents:
                print(f"{source.stem}: killed, although marked as equivalent: {description}")
        elif status not in SURVIVED_STATUSES:
            print(f"{source.stem}: no result (exit status {status}): {description}")
            survived += 1
        elif description not in equivalents:
            print(f"{source.stem}: {description}")
            survived += 1
    return killed, survived


def main() -> None:
    sources = [path.with_suffix("") for path in sorted(MUTATED_DIRECTORY.rglob("*.py.meta"))]
    counts = [report_module(source) for source in sources]
    killed = sum(killed for killed, _ in counts)
    total = sum(map(sum, counts))
    if not total:
        sys.exit("error: no mutant has been tested\nhint: run `make mutants`")
    print(f"{killed} of {total} tested mutants were killed ({killed / total:.2%})")


if __name__ == "__main__":
    main()
