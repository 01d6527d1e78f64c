"""Store the results of the stress tests, from which `make docs` builds bench/README.md."""

import json

from bench.machine import describe_invocation
from bench.measurements import ABUSE_PATH


def save(table, result):
    """Replace the stored result of one fault, and keep all others."""
    tables = json.loads(ABUSE_PATH.read_text(encoding="utf-8"))
    tables[table][result.name] = {
        "row": result.row(),
        "failures": result.find_failures(),
        "longest_echo_s": round(result.echoes.longest, 3),
        "load": round(result.load, 1),
        "run": describe_invocation("tests.stress.abuse"),
    }
    ABUSE_PATH.write_text(json.dumps(tables, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")
