"""Open a ledger with the thirdvote on PYTHONPATH, which may be any release.

Usage: python -P ledger_probe.py PATH close|kill

This prints "trusted", "stale" or "incomplete", marks the ledger as complete, and then closes it or
exits as if it were killed. Old releases name the result differently, and print "unknown".
"""

import importlib
import os
import sys
from pathlib import Path

import thirdvote

# The module and the name of the class, newest first.
LEDGER_CLASSES = (
    ("arbitrator.ledger.file", "LedgerFile"),
    ("arbitrator.ledger_file", "LedgerFile"),
    ("server.ledger_file", "LedgerFile"),
    ("ledger.sqlite", "SqliteLedger"),
)


def find_ledger_class():
    package = Path(thirdvote.__file__).parent
    for module, name in LEDGER_CLASSES:
        if (package / f"{module.replace('.', '/')}.py").exists():
            return getattr(importlib.import_module(f"thirdvote.{module}"), name)
    raise LookupError(f"{package} has no ledger")


def describe(result):
    if not hasattr(result, "incomplete_reason"):
        return "unknown"
    if result.is_stale:
        return "stale"
    return "incomplete" if result.incomplete_reason else "trusted"


def main(path, ending):
    ledger = find_ledger_class()(Path(path))
    print(describe(ledger.open()), flush=True)
    mark_complete = getattr(ledger, "mark_complete", None) or ledger.trust
    mark_complete()
    if ending == "kill":
        os._exit(0)
    ledger.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
