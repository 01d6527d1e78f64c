"""Tests for the leak detection of `bench.soak`, using synthetic series."""

import random
import subprocess

import pytest

from bench import soak
from bench.soak_report import BLOCK_COUNT, HOURS, RESOURCES, TOTAL_CONNECTIONS, analyze, fit_growth
from thirdvote.certificates import worker_client
from thirdvote.errors import UserError

pytestmark = pytest.mark.slow

SAMPLE_COUNT = 20 * BLOCK_COUNT
TIMES = [number / 10 for number in range(SAMPLE_COUNT)]


def make_noise(amplitude):
    rng = random.Random(1)
    return [rng.uniform(-amplitude, amplitude) for _ in TIMES]


def make_soak_data(resident, *errors):
    """Return a run in which all resources are constant, except for the resident memory."""
    series = {resource.series_name: [1_000.0] * SAMPLE_COUNT for resource in RESOURCES}
    resident_memory, *_ = RESOURCES
    series |= {HOURS: TIMES, TOTAL_CONNECTIONS: TIMES, resident_memory.series_name: resident}
    return {"series": series, "counts": {}, "troubles": list(errors)}


def test_straight_line_has_exact_slope_and_no_error():
    growth = fit_growth(TIMES, [5 + 3 * time for time in TIMES])
    assert growth.slope == pytest.approx(3)
    assert growth.error == pytest.approx(0, abs=1e-6)


def test_growth_in_the_first_half_is_ignored():
    plateau = TIMES[SAMPLE_COUNT // 2]
    growth = fit_growth(TIMES, [min(time, plateau) for time in TIMES])
    assert growth.slope == pytest.approx(0, abs=1e-9)


def test_noise_is_not_significant_growth():
    assert not fit_growth(TIMES, make_noise(100)).is_above(0)


def test_too_few_values_raise_value_error():
    with pytest.raises(ValueError, match="too few"):
        fit_growth(TIMES[:BLOCK_COUNT], TIMES[:BLOCK_COUNT])


def test_timeout_of_certificate_worker_is_recognised(tmp_path, monkeypatch):
    def fake_run(command, **options):
        raise subprocess.TimeoutExpired(command, options["timeout"])

    monkeypatch.setattr(subprocess, "run", fake_run)

    with pytest.raises(UserError, match=soak.CERTIFICATE_TIMEOUT):
        worker_client.record_uses(tmp_path, tmp_path / "control")


def test_leak_fails_the_run():
    growing = [1_000 * time + noise for time, noise in zip(TIMES, make_noise(500), strict=True)]

    _, failures = analyze(make_soak_data(growing))

    (failure,) = failures
    assert failure.startswith("arbitrator, resident memory grows")


@pytest.mark.parametrize("errors", [[], ["two sides had the vote"]], ids=["no error", "error"])
def test_stable_run_fails_only_on_recorded_errors(errors):
    _, failures = analyze(make_soak_data(make_noise(500), *errors))
    assert failures == errors
