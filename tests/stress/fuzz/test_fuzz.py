"""A short, deterministic run of each fuzz target. `python -m tests.stress.fuzz` runs longer."""

import itertools
from random import Random

import pytest

from tests.stress.fuzz import corpus, distil, guided, script
from tests.stress.fuzz.engine import (
    TARGET_WEIGHTS,
    Target,
    first_failure,
    inputs,
    known_inputs,
    load_target,
)
from tests.stress.fuzz.mutate import chunks, mutate
from tests.stress.fuzz.records import parse, write

pytestmark = pytest.mark.slow

# How many mutants to run after the known inputs, by default and for particular targets.
DEFAULT_MUTANTS = 30
MUTANTS = {"wire": 1_000}


def generate_inputs(name, mutants, seed):
    """Return a target's known inputs, followed by this number of mutants."""
    known = known_inputs(name)
    count = len(known) + mutants
    return itertools.islice(inputs(load_target(name), known, seed), count)


@pytest.mark.parametrize("name", TARGET_WEIGHTS)
def test_target_passes_short_run(name):
    mutants = MUTANTS.get(name, DEFAULT_MUTANTS)

    failure = first_failure(load_target(name), generate_inputs(name, mutants, seed=1))

    if failure is not None:
        command = f"python -m tests.stress.fuzz --target {name} --replay {failure.save(name)}"
        pytest.fail(f"{failure.report}\nreproduce with: {command}")


@pytest.mark.parametrize("name", TARGET_WEIGHTS)
def test_same_seed_generates_same_inputs(name):
    first = list(generate_inputs(name, mutants=20, seed=7))
    second = list(generate_inputs(name, mutants=20, seed=7))
    assert first == second


def fails_on_ff(data):
    assert 0xFF not in data


def test_failure_is_detected_and_shrunk():
    target = Target(
        run=fails_on_ff,
        seeds=lambda: [b"harmless"],
        mutator=lambda rng, _, others: mutate(rng, b"a" * 50, others),
    )

    failure = first_failure(target, inputs(target, target.seeds(), seed=1))

    assert failure is not None
    assert failure.data == b"\xff"
    assert "AssertionError" in failure.report


def test_scenario_encoding_round_trips_for_any_bytes():
    rng = Random(1)
    for data in (*script.seeds(), b"", b"\0", rng.randbytes(500)):
        parsed = parse(data)
        assert parse(write(parsed)) == parsed
    assert all(write(parse(data)) == data for data in script.seeds())


def test_chunks_join_to_original_data():
    data = Random(2).randbytes(3_000)
    assert b"".join(chunks(Random(3), data)) == data


def test_corpus_retains_only_inputs_with_new_coverage(tmp_path, monkeypatch):
    monkeypatch.setattr(corpus, "CORPUS_DIRECTORY", tmp_path / "corpus")
    monkeypatch.setattr(guided, "WORK_DIRECTORY", tmp_path)
    (tmp_path / "texts").mkdir()
    url = b"\x01https://a/"
    existing_seed = load_target("texts").seeds()[0]
    for number, data in enumerate((url + b"no", url + b"nothing", existing_seed)):
        (tmp_path / "texts" / str(number)).write_bytes(data)

    summary = distil.update_corpus("texts")

    # Both URLs cover the same code, so only one is kept, and it is shrunk.
    assert "1 of 3 inputs kept" in summary
    assert corpus.read("texts") == [url]
