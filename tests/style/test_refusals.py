"""The manual's table of remedies must have each reason for which `ok-to-stop` answers no."""

import ast
import re

import pytest

from tests.support.doc_commands import ROOT
from thirdvote.core.portable.stop_wait import REMEDY_HINT

SOURCE = ROOT / "src/thirdvote"
HEADING = REMEDY_HINT.split("'")[1]


def read_rows():
    """Return the reason, the code and the remedy in each row of the table."""
    page = (ROOT / "docs/troubleshooting.md").read_text(encoding="utf-8")
    section = page.split(f"## {HEADING}\n")[1].split("\n## ")[0]
    return re.findall(r"(?m)^\| (.+?) \| `([a-z-]+)` \| (.+) \|$", section)


def get_refusal_arguments(call):
    """Return the code and the reason if the call builds a "no"."""
    name = ast.unparse(call.func)
    if name == "_no":
        return call.args
    is_answer = name in ("OkToStop", "Answer") and len(call.args) >= 3
    return (
        call.args[1:3] if is_answer and ast.unparse(call.args[0]) in ("Verdict.NO", "'no'") else ()
    )


def list_texts(expression, module):
    """Return the literal parts of a string. A variable stands for its last assignment above."""
    match expression:
        case ast.Constant(value):
            return [value]
        case ast.JoinedStr(parts):
            return [text for part in parts for text in list_texts(part, module)]
        case ast.FormattedValue(ast.Name("because") as value):
            return list_texts(value, module)
        case ast.Name(name):
            assignments = {
                node.lineno: node.value
                for node in ast.walk(module)
                if isinstance(node, ast.Assign | ast.NamedExpr)
                and ast.unparse(node).lstrip("(").startswith((f"{name} =", f"{name} :="))
                and node.lineno <= expression.lineno
            }
            return list_texts(assignments[max(assignments)], module)
    return []


@pytest.fixture(scope="module")
def refusals():
    """Return the code, and the literal parts of the reason, of each "no" in the source."""
    found = []
    for path in SOURCE.rglob("*.py"):
        source = path.read_text(encoding="utf-8")
        if not re.search(r'Verdict\.NO\b|Answer\(\s*"no"', source):
            continue
        module = ast.parse(source)
        for call in ast.walk(module):
            if isinstance(call, ast.Call) and (arguments := get_refusal_arguments(call)):
                code, reason = (list_texts(argument, module) for argument in arguments)
                found.append((code[0], [text.strip(" (),:") for text in reason]))
    return found


def test_table_has_each_reason(refusals):
    rows = read_rows()
    assert len(refusals) > 20
    assert [
        (code, texts)
        for code, texts in refusals
        if not any(code == why and all(text in reason for text in texts) for reason, why, _ in rows)
    ] == []


def test_table_has_no_other_code(refusals):
    assert {why for _, why, _ in read_rows()} == {code for code, _ in refusals}
