"""Tests that node names affect no decision and appear in every text of the arbitrator.

Both properties are checked in all golden scenarios and in randomized clusters.
"""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from tests.golden.scenarios import story
from tests.golden.scenarios.story import STORY_DIR, StoryPlayer, find_stories
from tests.support.fakes.splitting_cluster import no_check, play_steps, random_steps
from tests.support.fakes.world import SAFE_SETTINGS, STOCK_SETTINGS, FakeClient, VotingWorld
from tests.support.hypothesis_examples import scale_examples
from thirdvote.arbitrator.clusters.node_names import NodeNameRegistry, to_log_event
from thirdvote.core.model.events import EventKind
from thirdvote.core.model.node_names import SOURCE_ADMINISTRATOR
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.core.protocol.messages import NodeList
from thirdvote.core.settings import ClusterSettings, Settings
from thirdvote.core.voting.interface import ReportConfig
from thirdvote.explain.phrases.reasons import format_reason
from thirdvote.types import Algorithm, ClusterName, NodeId

pytestmark = pytest.mark.slow

RUNS = scale_examples(40)
NAMES = {NodeId(node): f"pve{node}" for node in range(1, 10)}
CLUSTERS = {ClusterName(name): ClusterSettings(names=NAMES) for name in (b"c", story.CLUSTER_NAME)}

# Group 1 matches a reference to a node by its ID. The first alternative skips quoted names.
NODE_ID_PATTERN = re.compile(r'"(?:[^"\\]|\\.)*"|(\bnodes? \d)')


@pytest.fixture
def effects(monkeypatch):
    """Record the effects of every state machine from now on."""
    recorded = []
    apply_effects = VotingWorld.apply_effects

    def record(world, effects):
        recorded.extend(effects)
        apply_effects(world, effects)

    monkeypatch.setattr(VotingWorld, "apply_effects", record)
    return recorded


def enable_names(monkeypatch):
    """Add names to the settings and to every list that a node sends."""
    send = FakeClient.send

    def send_names(client, *messages):
        named = (
            replace(item, names=tuple(NAMES.items())) if isinstance(item, NodeList) else item
            for item in messages
        )
        return send(client, *named)

    monkeypatch.setattr(FakeClient, "send", send_names)
    monkeypatch.setattr(story, "STOCK_SETTINGS", replace(STOCK_SETTINGS, clusters=CLUSTERS))
    monkeypatch.setattr(story, "SAFE_SETTINGS", replace(SAFE_SETTINGS, clusters=CLUSTERS))


def play_story(path, check=lambda world: None):
    """Play a golden scenario, and call `check` after each command."""
    player = StoryPlayer()
    for line in path.read_text(encoding="utf-8").splitlines():
        if line and not line.startswith(("#", " ")):
            player.play(line)
            check(player.world)


def decisions(effects):
    """Return the effects other than the reports that carry the names."""
    return [effect for effect in effects if not isinstance(effect, ReportConfig)]


def assert_names_change_no_effect(effects, monkeypatch, run):
    """Call `run` without names and then with them, and compare the effects."""
    run()
    without_names = list(effects)
    effects.clear()

    enable_names(monkeypatch)
    run()

    assert decisions(effects) == decisions(without_names)
    assert any(effect.names for effect in effects if isinstance(effect, ReportConfig))


@pytest.mark.parametrize("path", find_stories(), ids=lambda path: str(path.relative_to(STORY_DIR)))
def test_names_do_not_affect_scenarios(path, effects, monkeypatch):
    assert_names_change_no_effect(effects, monkeypatch, lambda: play_story(path))


@pytest.mark.parametrize("algorithm", [Algorithm.FFSPLIT, Algorithm.LMS])
def test_names_do_not_affect_random_runs(algorithm, effects, monkeypatch):
    def play_all_seeds():
        for seed in range(RUNS):
            play_steps(algorithm, random_steps(seed), no_check)

    assert_names_change_no_effect(effects, monkeypatch, play_all_seeds)


REGISTRY = NodeNameRegistry(Settings())
for cluster in ("c", "story"):
    REGISTRY.update(cluster, SOURCE_ADMINISTRATOR, NAMES)


def texts_with_ids(value):
    """Return the strings in a JSON value that refer to a node by its ID."""
    match value:
        case str():
            return [value] if any(match[1] for match in NODE_ID_PATTERN.finditer(value)) else []
        case dict():
            return [text for item in value.values() for text in texts_with_ids(item)]
        case list():
            return [text for item in value for text in texts_with_ids(item)]
    return []


def format_with_names(reason):
    return format_reason(reason, NAMES, str)


def assert_texts_use_names(world):
    """Check the snapshots, and the events since the last call."""
    for name in world.state_machine.get_cluster_names():
        snapshot = world.state_machine.snapshot(name, world.now, format_reason=format_with_names)
        annotated = replace(snapshot, names=REGISTRY.get(snapshot.name).current)
        assert texts_with_ids(to_json(annotated)) == []
    for event in world.events:
        if event.kind is not EventKind.REFUSED:  # A rejected node's ID is unverified.
            annotated = REGISTRY.annotate_event(to_log_event(event, float))
            assert texts_with_ids(annotated.as_json()) == []
    world.events.clear()


@pytest.mark.parametrize("path", find_stories(), ids=lambda path: str(path.relative_to(STORY_DIR)))
def test_scenario_texts_use_names(path):
    play_story(path, assert_texts_use_names)


@pytest.mark.parametrize("algorithm", [Algorithm.FFSPLIT, Algorithm.LMS])
def test_random_run_texts_use_names(algorithm):
    for seed in range(RUNS):
        play_steps(algorithm, random_steps(seed), lambda site: assert_texts_use_names(site.world))
