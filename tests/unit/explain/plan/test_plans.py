"""Tests for the text and the JSON that describe how a cluster would cope with failures."""

import json
from dataclasses import replace

import pytest

from tests.support.samples.voting_views import HIGHEST, ids, prefer_node
from thirdvote.explain.plan import plans
from thirdvote.explain.plan.failures import build_failure_table, find_next_failures
from thirdvote.explain.plan.plan_json import plan_to_json
from thirdvote.explain.plan.plans import advise_on_setup
from thirdvote.explain.plan.quorum import (
    Device,
    Failure,
    QuorumSetup,
    apply_failure,
    healthy_state,
    uniform_setup,
)
from thirdvote.types import Algorithm, NodeId

FFSPLIT = Algorithm.FFSPLIT
LMS = Algorithm.LMS
NAMES = {NodeId(1): "pve1", NodeId(2): "pve2"}


def plan_healthy_cluster(setup, names):
    return plan_to_json(setup, healthy_state(setup), names)


def describe_steps(setup):
    """Return the texts (failure, outcome, remaining margin) for each possible first failure."""
    return [
        (
            plans.describe_failure(step, NAMES),
            plans.describe_outcome(setup, step, NAMES, healthy_state(setup)),
            plans.describe_margin(setup, step),
        )
        for step in find_next_failures(setup, healthy_state(setup))
    ]


def test_small_cluster_plan_names_nodes():
    assert describe_steps(uniform_setup(2, FFSPLIT)) == [
        (
            "pve1 fails",
            "pve2 regains quorum with 2 of 3 votes",
            "then the cluster can lose neither another node nor the arbitrator",
        ),
        (
            "pve2 fails",
            "pve1 regains quorum with 2 of 3 votes",
            "then the cluster can lose neither another node nor the arbitrator",
        ),
        (
            "the arbitrator fails",
            "pve1 and pve2 keep running with 2 of 3 votes",
            "then the cluster cannot lose another node",
        ),
        (
            "pve1 and pve2 lose contact",
            "pve1 regains quorum with 2 of 3 votes, pve2 loses quorum with 1",
            "then the cluster can lose any one more node, but not the arbitrator",
        ),
    ]


def test_equivalent_nodes_are_named_together():
    node_failure, *_ = describe_steps(uniform_setup(3, algorithm=None))
    assert node_failure == (
        "pve1, pve2 or node 3 fails",
        "2 nodes keep running with 2 of 3 votes",
        "then the cluster cannot lose another node",
    )


@pytest.mark.parametrize(
    ("has_stale_rule", "outcome"),
    [(False, "pve2 regains quorum with 2 of 3 votes"), (True, "pve2 still has no quorum")],
)
def test_ha_guests_prevent_takeover_after_split(has_stale_rule, outcome):
    """On Proxmox VE, node 2 does not know which HA guests node 1 has started since the split."""
    setup = replace(uniform_setup(2, FFSPLIT), has_stale_rule=has_stale_rule)
    split_step = find_next_failures(setup, healthy_state(setup))[-1]
    first_fails = split_step.successors[0]

    assert plans.describe_failure(first_fails, NAMES) == "pve1 fails"
    assert plans.describe_outcome(setup, first_fails, NAMES, split_step.state) == outcome
    assert split_step.may_still_fail == (0 if has_stale_rule else 1)


def test_large_cluster_plan_counts_nodes():
    node_failure, arbitrator_failure, *_, even_split = describe_steps(uniform_setup(6, FFSPLIT))

    assert node_failure == (
        "any of 6 nodes fails",
        "5 nodes keep running with 6 of 7 votes",
        "then the cluster can lose any 2 more nodes, or the arbitrator and 1 node",
    )
    _, _, margin = arbitrator_failure
    assert margin == "then the cluster can lose any 2 more nodes"
    failure, outcome, _ = even_split
    assert failure == "split 3|3"
    assert outcome == (
        "the side with the lowest node id regains quorum with 4 of 7 votes, the other loses "
        "quorum with 3"
    )


def test_plan_describes_total_loss_of_quorum():
    *_, even_split = describe_steps(uniform_setup(4, algorithm=None))
    assert even_split == ("split 2|2", "both sides lose quorum, with 2 and 2 of 4 votes", "")


def test_plan_describes_loss_of_all_nodes():
    setup = uniform_setup(2, FFSPLIT)
    state = apply_failure(setup, healthy_state(setup), Failure(down=ids(1, 2)))
    assert plans.describe_state(setup, state, {}) == "the cluster has no quorum: no node is left"


@pytest.mark.parametrize(
    ("setup", "expected"),
    [
        (uniform_setup(2, algorithm=None), "without a device"),
        (
            QuorumSetup(uniform_setup(2, algorithm=None).votes, two_node=True),
            "two_node, without a device",
        ),
        (uniform_setup(4, LMS, tie_breaker=prefer_node(3)), "lms with 3 votes, tie-breaker node 3"),
    ],
)
def test_device_has_a_short_description(setup, expected):
    assert plans.describe_device(setup, {}) == expected


def test_tie_breaker_is_name_in_text_and_id_in_json():
    setup = uniform_setup(4, LMS, tie_breaker=prefer_node(3))
    assert plans.describe_device(setup, {3: "pve3"}).endswith("tie-breaker pve3")
    assert plan_healthy_cluster(setup, {3: "pve3"})["setup"]["tie_breaker"] == "3"


@pytest.mark.parametrize(
    ("setup", "nodes_down", "expected"),
    [
        (uniform_setup(9, LMS), 0, "1|8 to 4|5: the larger side"),
        (
            uniform_setup(4, FFSPLIT, tie_breaker=HIGHEST),
            0,
            "1|3: the larger side; 2|2: the side with the highest node id",
        ),
        (
            uniform_setup(4, LMS, tie_breaker=prefer_node(3)),
            2,
            "1|1: the side with node 3 or nobody",
        ),
        (uniform_setup(4, LMS), 3, ""),
    ],
)
def test_splits_with_the_same_winner_are_joined(setup, nodes_down, expected):
    level = build_failure_table(setup).with_arbitrator[nodes_down]
    assert plans.describe_splits(level, setup) == expected


@pytest.mark.parametrize(
    ("setup", "expected"),
    [
        (uniform_setup(1, algorithm=None), "a single node does not need an arbitrator"),
        (
            uniform_setup(2, algorithm=None),
            (
                "use an arbitrator with ffsplit. Then the cluster survives the loss of one node "
                "instead of none, and one side of a split 1|1 "
            ),
        ),
        (
            uniform_setup(4, FFSPLIT),
            (
                "ffsplit is right for 4 nodes. While the arbitrator is down, the cluster "
                "survives the loss of one node"
            ),
        ),
        (
            uniform_setup(4, LMS),
            (
                "use ffsplit for 4 nodes. Then the cluster survives the loss of any 2 nodes, and "
                "of 1 while the arbitrator is down. With lms, "
            ),
        ),
        (uniform_setup(2, LMS), "use ffsplit for two nodes"),
        (
            uniform_setup(3, algorithm=None),
            (
                "3 nodes do not need an arbitrator. Without one, the cluster survives the loss "
                "of one node, and"
            ),
        ),
        (
            uniform_setup(3, FFSPLIT),
            (
                "3 nodes do not need an arbitrator. Without one, the cluster survives the loss "
                "of one node. With ffsplit, "
            ),
        ),
        (uniform_setup(3, LMS, votes=9), "and has no quorum while the arbitrator is down"),
        (QuorumSetup(uniform_setup(2, algorithm=None).votes, two_node=True), "only with fencing"),
        (
            QuorumSetup({NodeId(1): 2, NodeId(2): 1}),
            "set quorum_votes: 1 for the nodes that have more, and use an arbitrator with ffsplit",
        ),
        (
            QuorumSetup({NodeId(1): 1, NodeId(2): 1, NodeId(3): 0}),
            (
                "use an arbitrator with lms and one vote. Then the cluster survives the loss of "
                "one node instead of none"
            ),
        ),
        (
            QuorumSetup({NodeId(1): 1, NodeId(2): 1, NodeId(3): 0}, Device(Algorithm.LMS, 1)),
            "lms with one vote is right",
        ),
        (
            QuorumSetup({NodeId(1): 3, NodeId(2): 1, NodeId(3): 1}),
            "no arbitrator is needed for these votes",
        ),
    ],
)
def test_advice_depends_on_cluster_setup(setup, expected):
    main_advice, *_ = advise_on_setup(setup)
    assert expected in main_advice


@pytest.mark.parametrize(
    ("algorithm", "expected"),
    [(None, "After all nodes were down"), (FFSPLIT, "can prevent failover")],
)
def test_wait_for_all_is_explained_last(algorithm, expected):
    *_, last_advice = advise_on_setup(replace(uniform_setup(2, algorithm), wait_for_all=True))
    assert expected in last_advice


def test_scenes_form_a_tree():
    plan = plan_healthy_cluster(uniform_setup(2, FFSPLIT), NAMES)
    result = json.loads(json.dumps(plan))

    scenes = {scene["id"]: scene for scene in result["picture"]["scenes"]}
    roots = [name for name, scene in scenes.items() if scene["after"] not in scenes]
    assert roots == ["0"]
    assert scenes["0.1"] == {
        "id": "0.1",
        "after": "0",
        "event": {"kind": "node", "any_of": [1], "sizes": None},
        "title": "pve1 fails",
        "text": "pve2 regains quorum with 2 of 3 votes",
        "margin": "then the cluster can lose neither another node nor the arbitrator",
        "may_still_fail": 0,
        "arbitrator": True,
        "down": [1],
        "partitions": [
            {
                "nodes": [2],
                "votes": 2,
                "device_vote": True,
                "because": "the other half is not connected",
                "quorate": True,
            }
        ],
    }


def test_every_scene_has_every_node_once():
    plan = plan_healthy_cluster(uniform_setup(4, FFSPLIT), names={})

    for scene in plan["picture"]["scenes"]:
        placed = [
            *scene["down"],
            *(node for partition in scene["partitions"] for node in partition["nodes"]),
        ]
        assert sorted(placed) == [1, 2, 3, 4], scene["id"]
        assert sum(partition["quorate"] for partition in scene["partitions"]) <= 1


def test_plan_without_a_device_has_its_fields():
    result = plan_healthy_cluster(uniform_setup(2, algorithm=None), names={})
    assert result["setup"] == {
        "nodes": [
            {"node": 1, "name": "node 1", "votes": 1},
            {"node": 2, "name": "node 2", "votes": 1},
        ],
        "algorithm": "none",
        "device_votes": 0,
        "tie_breaker": None,
        "wait_for_all": False,
        "two_node": False,
        "expected_votes": 2,
        "quorum": 2,
    }

    splits = [{"sizes": [1, 1], "quorate": ["nobody"]}]
    assert result["table"]["levels"][0] == {
        "down": 0,
        "arbitrator": True,
        "goes_on": 1,
        "ways": 1,
        "splits": splits,
    }
    assert result["table"]["may_fail"] == 0
    assert result["table"]["may_fail_without_arbitrator"] is None
    assert result["picture"]["arbitrator"] is None
