"""Convert a plan to JSON: its figures, and scenes that a client can draw.

A *scene* is a state of the cluster: which nodes are down, how the others are partitioned, and who
has the vote and quorum. The first scene is the state in which the plan starts. Every other scene
follows from an earlier one (`after`) by one failure.

The keys are a stable interface, and are documented in docs/api.md.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from thirdvote.core.model.node_names import NodeNames, format_node
from thirdvote.explain.phrases.reasons import format_reason
from thirdvote.explain.plan import plans
from thirdvote.explain.plan.failures import (
    FailureTable,
    NextFailure,
    NodesDown,
    build_failure_table,
    count_tolerated_failures,
    find_next_failures,
)
from thirdvote.explain.plan.quorum import (
    ALGORITHM_LABELS,
    ClusterState,
    PlannedPartition,
    QuorumSetup,
    count_votes,
    is_quorate,
)

# The ID of the first scene. The scenes that follow from it are 0.1, 0.2 and so on.
ROOT_SCENE_ID = "0"


def plan_to_json(
    setup: QuorumSetup, initial_state: ClusterState, names: NodeNames
) -> dict[str, Any]:
    """Return the complete plan: the setup, the failure table, the scenes and the advice."""
    return {
        "setup": _setup_to_json(setup, names),
        "table": _table_to_json(build_failure_table(setup)),
        "picture": _picture_to_json(setup, initial_state, names),
        "advice": list(plans.advise_on_setup(setup)),
    }


def _setup_to_json(setup: QuorumSetup, names: NodeNames) -> dict[str, Any]:
    device = setup.device
    return {
        "nodes": _nodes_to_json(setup, names),
        "algorithm": ALGORITHM_LABELS[setup.algorithm],
        "device_votes": setup.device_votes,
        "tie_breaker": None if device is None else device.tie_breaker.config_value,
        "wait_for_all": setup.wait_for_all,
        "two_node": setup.two_node,
        "expected_votes": setup.expected_votes,
        "quorum": setup.quorum,
    }


def _nodes_to_json(setup: QuorumSetup, names: NodeNames) -> list[dict[str, Any]]:
    return [
        {"node": node_id, "name": format_node(node_id, names), "votes": setup.votes[node_id]}
        for node_id in setup.node_ids
    ]


def _table_to_json(failures: FailureTable) -> dict[str, Any]:
    levels = [_level_to_json(level, has_arbitrator=True) for level in failures.with_arbitrator]
    levels += [_level_to_json(level, has_arbitrator=False) for level in failures.without_arbitrator]
    return {
        "may_fail": failures.may_fail,
        "may_fail_without_arbitrator": failures.may_fail_without_arbitrator,
        "failures": failures.failure_count,
        "both_sides_quorate": failures.split_brain_count,
        "levels": levels,
    }


def _level_to_json(level: NodesDown, *, has_arbitrator: bool) -> dict[str, Any]:
    return {
        "down": level.down,
        "arbitrator": has_arbitrator,
        "goes_on": level.quorate_count,
        "ways": level.combination_count,
        "splits": [
            {"sizes": list(split.sizes), "quorate": [str(winner) for winner in split.winners]}
            for split in level.splits
        ],
    }


def _picture_to_json(
    setup: QuorumSetup, initial_state: ClusterState, names: NodeNames
) -> dict[str, Any]:
    root_scene = {
        "id": ROOT_SCENE_ID,
        "after": None,
        "event": None,
        "title": "now",
        "text": plans.describe_state(setup, initial_state, names),
        "margin": "",
        "may_still_fail": count_tolerated_failures(setup, initial_state),
        **_state_to_json(setup, initial_state, names),
    }
    next_failures = find_next_failures(setup, initial_state)
    later_scenes = _iter_scenes(setup, next_failures, names, ROOT_SCENE_ID, initial_state)
    return {
        "nodes": _nodes_to_json(setup, names),
        "arbitrator": None if setup.device is None else {"votes": setup.device_votes},
        "expected_votes": setup.expected_votes,
        "quorum": setup.quorum,
        "scenes": [root_scene, *later_scenes],
    }


def _iter_scenes(
    setup: QuorumSetup,
    next_failures: tuple[NextFailure, ...],
    names: NodeNames,
    parent_id: str,
    parent_state: ClusterState,
) -> Iterator[dict[str, Any]]:
    """Yield a scene for each failure, each followed by the scenes that can come after it."""
    for number, step in enumerate(next_failures, start=1):
        scene_id = f"{parent_id}.{number}"
        yield {
            "id": scene_id,
            "after": parent_id,
            "event": {
                "kind": str(step.kind),
                "any_of": sorted(step.nodes),
                "sizes": None if step.sizes is None else list(step.sizes),
            },
            "title": plans.describe_failure(step, names),
            "text": plans.describe_outcome(setup, step, names, parent_state),
            "margin": plans.describe_margin(setup, step),
            "may_still_fail": step.may_still_fail,
            **_state_to_json(setup, step.state, names),
        }
        yield from _iter_scenes(setup, step.successors, names, scene_id, step.state)


def _state_to_json(setup: QuorumSetup, state: ClusterState, names: NodeNames) -> dict[str, Any]:
    partitions = sorted(state.partitions, key=lambda partition: min(partition.nodes))
    return {
        "arbitrator": state.is_arbitrator_up,
        "down": sorted(setup.all_nodes - state.nodes),
        "partitions": [_partition_to_json(setup, partition, names) for partition in partitions],
    }


def _partition_to_json(
    setup: QuorumSetup, partition: PlannedPartition, names: NodeNames
) -> dict[str, Any]:
    return {
        "nodes": sorted(partition.nodes),
        "votes": count_votes(setup, partition),
        "device_vote": bool(partition.voted),
        "because": format_reason(partition.reason, names, str),
        "quorate": is_quorate(setup, partition),
    }
