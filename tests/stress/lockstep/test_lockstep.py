"""Compare thirdvote with the stock server on a fixed set of random scenarios.

Labels such as S14 name defects of the stock server in docs/differences.md.
`python -m tests.stress.lockstep` runs the same comparison for longer.
"""

import shutil

import pytest

from tests.stress.lockstep.compare import (
    SWITCHES,
    DivergenceError,
    check_stock,
    check_thirdvote,
    stock_model,
    thirdvote_model,
)
from tests.stress.lockstep.run import Runner
from tests.stress.lockstep.scenario import (
    Connect,
    SendMessage,
    generate_scenario,
    with_initial_lists,
)
from tests.stress.lockstep.servers import STOCK_PROGRAM, SocketServer
from tests.stress.lockstep.shrink import shrink
from tests.stress.lockstep.thirdvote_servers import MemoryServer, start_thirdvote
from thirdvote.types import Algorithm

pytestmark = pytest.mark.slow

ALGORITHMS = (Algorithm.FFSPLIT, Algorithm.LMS, Algorithm.TWO_NODE_LMS)
MEMORY_SCENARIOS = 80
# lms gets fewer scenarios because it has to wait for the stock server's timers.
STOCK_SCENARIOS = {Algorithm.FFSPLIT: 60, Algorithm.LMS: 25, Algorithm.TWO_NODE_LMS: 40}

# For each defect, a seed whose scenario has a different outcome without that defect. These seeds
# must be updated when the generator changes.
SEEDS_BY_DEFECT = {
    Algorithm.FFSPLIT: {
        "S3": 147,
        "S5": 460,
        "S12": 204,
        "S14": 8,
        "S15": 147,
        "S21": 1,
        "L1": 5116,
    },
    Algorithm.LMS: {"S5": 464, "S16": 1, "S17": 157, "S18": 0},
    Algorithm.TWO_NODE_LMS: {"S5": 21, "S21": 239},
}

needs_stock = pytest.mark.skipif(
    shutil.which(STOCK_PROGRAM) is None, reason=f"{STOCK_PROGRAM} is not installed"
)


@pytest.fixture
def runner(tmp_path):
    runner = Runner(tmp_path)
    yield runner
    runner.stop()


@pytest.fixture
def thirdvote_process(tmp_path):
    process = start_thirdvote(tmp_path)
    yield process
    process.stop()


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_state_machine_matches_defect_free_model(algorithm):
    for seed in range(MEMORY_SCENARIOS):
        check_thirdvote(generate_scenario(seed, algorithm), MemoryServer())


@needs_stock
@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_known_defects_explain_differences_from_stock(algorithm, runner):
    runner.run(generate_scenario(seed, algorithm) for seed in range(STOCK_SCENARIOS[algorithm]))
    assert len(runner.reports) == STOCK_SCENARIOS[algorithm]
    if algorithm is not Algorithm.FFSPLIT:
        defects = {defect for report in runner.reports for defect in report.defects}
        assert "S19/S20/S22" in defects, runner.summary()


@needs_stock
@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_repeated_initial_config_is_handled_like_stock(algorithm, runner):
    runner.run(with_initial_lists(generate_scenario(seed, algorithm)) for seed in range(20))


@needs_stock
@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_stock_server_exhibits_every_modelled_defect(algorithm, runner):
    seeds = SEEDS_BY_DEFECT[algorithm]
    assert seeds.keys() == set(SWITCHES[algorithm])
    runner.run(generate_scenario(seed, algorithm) for seed in seeds.values())

    for defect, report in zip(seeds, runner.reports, strict=True):
        assert defect in report.defects


@needs_stock
def test_real_process_matches_stock_except_for_defects(tmp_path, thirdvote_process):
    runner = Runner(tmp_path, lambda: SocketServer(thirdvote_process))
    try:
        runner.run(generate_scenario(seed) for seed in range(1000, 1020))
    finally:
        runner.stop()


def test_divergence_is_detected_and_shrunk():
    """A model with defect S14 stands in for thirdvote, so scenarios that trigger S14 fail."""
    scenarios = (generate_scenario(seed, Algorithm.FFSPLIT) for seed in range(500))
    scenario = next(scenario for scenario in scenarios if _triggers(scenario, "S14"))

    shrunk = shrink(scenario, lambda part: _triggers(part, "S14"))

    assert len(shrunk.actions) < len(scenario.actions)
    with pytest.raises(DivergenceError, match="our server is not as its model says"):
        check_thirdvote(shrunk, _model_with(shrunk, "S14"))


def test_scenario_depends_only_on_seed():
    assert generate_scenario(7) == generate_scenario(7)
    assert generate_scenario(7) != generate_scenario(8)


def count_connected_slots(scenario):
    return len({action.slot for action in scenario.actions if isinstance(action, Connect)})


def test_scenarios_cover_all_algorithms_and_actions():
    scenarios = [generate_scenario(seed) for seed in range(200)]

    algorithms = {scenario.algorithm for scenario in scenarios}
    tie_breakers = {scenario.tie_breaker.mode.name for scenario in scenarios}
    actions = {type(action).__name__ for scenario in scenarios for action in scenario.actions}
    assert algorithms == set(ALGORITHMS)
    assert tie_breakers == {"LOWEST", "HIGHEST", "NODE_ID"}
    assert actions == {"Connect", "Disconnect", "SendMessage", "Withhold", "ReplyToVoteInfo"}
    assert any(isinstance(action, SendMessage) for action in scenarios[0].actions)
    assert max(map(count_connected_slots, scenarios)) >= 6


def test_defect_free_model_diverges_from_stock_model():
    scenario = generate_scenario(1, Algorithm.LMS)
    check_stock(scenario, stock_model(scenario), b"c")
    with pytest.raises(DivergenceError):
        check_stock(scenario, thirdvote_model(scenario), b"c")


def _triggers(scenario, defect):
    """Return whether thirdvote would diverge in this scenario if it had only this defect."""
    try:
        check_thirdvote(scenario, _model_with(scenario, defect))
    except DivergenceError:
        return True
    return False


def _model_with(scenario, defect):
    """Return a model of the stock server in which all other defects are fixed."""
    return stock_model(scenario, set(SWITCHES[scenario.algorithm]) - {defect})
