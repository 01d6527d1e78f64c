"""Reduce the fuzzer's inputs to a small corpus with the same coverage.

The result is committed to the repository and replayed by the tests.
"""

from __future__ import annotations

import sys
from functools import partial

from tests.stress.fuzz import corpus, guided
from tests.stress.fuzz.engine import known_inputs, load_target, shrink

# Larger inputs are only used in long runs.
MAX_INPUT_BYTES = 4_096

# The time limit for shrinking one input. Most inputs are short.
SHRINK_S = 3.0

# A transition between two lines: (file, from, to).
Arc = tuple[str, int, int]


def update_corpus(name):
    """Rewrite a target's corpus with the inputs that add coverage, and return a summary."""
    target = load_target(name)
    discovered = [path.read_bytes() for path in (guided.WORK_DIRECTORY / name).glob("*")]
    seeds = target.seeds()
    covered: set[Arc] = set()
    for data in seeds:
        # Run untraced first, so that one-time initialization does not count as coverage.
        target.run(data)
        covered |= trace_arcs(target.run, data)
    selected = []
    candidates = {*discovered, *known_inputs(name)} - {*seeds}
    for data in sorted(candidates, key=lambda data: (len(data), data)):
        new_arcs = trace_arcs(target.run, data) - covered
        if new_arcs:
            smallest = shrink(data, partial(_covers, target.run, new_arcs), SHRINK_S)
            if len(smallest) <= MAX_INPUT_BYTES:
                covered |= trace_arcs(target.run, smallest)
                selected.append(smallest)
    corpus.write(name, selected)
    lines = len({(file, line) for file, _, line in covered})
    return (
        f"{name}: {len(selected)} of {len(discovered)} inputs kept, beside {len(seeds)} seeds; "
        f"they reach {lines} lines"
    )


def _covers(run, arcs, data):
    return arcs <= trace_arcs(run, data)


def trace_arcs(run, data):
    """Run one input, and return the line transitions that it executes within thirdvote."""
    arcs: set[Arc] = set()

    def trace_call(frame, event, _):
        file = frame.f_code.co_filename
        if "/thirdvote/" not in file:
            return None
        last_line = frame.f_lineno

        def trace_line(frame, event, _):
            nonlocal last_line
            if event == "line":
                arcs.add((file, last_line, frame.f_lineno))
                last_line = frame.f_lineno
            return trace_line

        return trace_line

    previous_tracer = sys.gettrace()
    sys.settrace(trace_call)
    try:
        run(data)
    except Exception as error:
        error.add_note(f"with the input {data!r}")
        raise
    finally:
        sys.settrace(previous_tracer)
    return arcs
