"""Tests for detecting problems of an arbitrator.

tests.properties.test_health_consistency.py compares the tools that report them.
The sample group has the leader arbiter-a and the standby arbiter-b. `with_third_arbitrator` adds
arbiter-c, which is down unless the arguments say otherwise.
"""

import pytest

from tests.support.samples.groups import (
    GONE_SINCE,
    HEALTHY_GROUP,
    as_standby,
    make_standby_without_keys,
    with_third_arbitrator,
    with_unreachable_etcd,
)
from tests.support.samples.problems import HEALTHY_STATUS, STATUS_BY_FINDING
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.explain.findings import FindingKind
from thirdvote.explain.health.arbitrator_health import (
    CANNOT_LEAD_TEXT,
    find_group_problems,
    find_problems,
)

LACKS_KEYS_TEXT = "does not have the current keys of the group, so it cannot take over"
NO_FAILOVER_TEXT = "so no other arbitrator can take over"


@pytest.mark.parametrize("group", [HEALTHY_GROUP, as_standby()], ids=["leader", "standby"])
def test_healthy_group_has_no_problems(group):
    assert list(find_group_problems(group)) == []


def assert_only_problem(group, kind, text):
    (problem,) = find_group_problems(group)
    assert problem.kind == kind
    assert problem.text == text


@pytest.mark.parametrize(
    ("fields", "description"),
    [
        ({}, "is down, or cannot reach etcd"),
        ({"state": "stopped", "version": "0.0.9"}, "was stopped"),
        ({"state": "stopped", "authority": None, "proven": False}, "was stopped"),
        ({"state": "stands_by", "obstacle": "no space left on device"}, "could not take over now"),
    ],
)
def test_unavailable_arbitrator_is_detected(fields, description):
    group = with_third_arbitrator(**fields)
    text = f"the arbitrator arbiter-c {description}"
    assert_only_problem(group, FindingKind.ARBITRATOR_GONE, text)


@pytest.mark.parametrize(
    ("fields", "name"),
    [({}, "arbiter-c"), ({"name": "arbiter-b", "address": ""}, "arbiter-b")],
)
def test_different_versions_are_detected(fields, name):
    group = with_third_arbitrator(state="stands_by", version="0.0.9", **fields)
    text = f"the arbitrators run different versions: {name} 0.0.9, arbiter-a 0.1.0"
    assert_only_problem(group, FindingKind.ARBITRATOR_VERSIONS_DIFFER, text)


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"clock_s": -2.5}, "the clock of arbiter-c is 2.5 s behind that of arbiter-a"),
        (
            {"clock_s": 3.0, "name": "arbiter-b"},
            "the clock of arbiter-b (192.0.2.3:5403) is 3 s ahead of that of arbiter-a",
        ),
    ],
    ids=["behind", "ahead, with a duplicate name"],
)
def test_different_clocks_are_detected(fields, text):
    group = with_third_arbitrator(state="stands_by", clock_differs=True, **fields)
    assert_only_problem(group, FindingKind.ARBITRATOR_CLOCKS_DIFFER, text)


@pytest.mark.parametrize(
    ("group", "text"),
    [
        pytest.param(
            with_third_arbitrator(state="stands_by", authority="of-c"),
            "the arbitrators arbiter-c and arbiter-a have different certificate "
            "authorities, so nodes would refuse one of them",
            id="another CA",
        ),
        pytest.param(
            with_third_arbitrator(state="stands_by", authority=None, proven=False),
            f"the arbitrator arbiter-c {LACKS_KEYS_TEXT}",
            id="another standby lacks keys",
        ),
        pytest.param(
            make_standby_without_keys(),
            f"the arbitrator arbiter-b {LACKS_KEYS_TEXT}",
            id="this standby lacks keys",
        ),
    ],
)
def test_different_certificates_are_detected(group, text):
    assert_only_problem(group, FindingKind.ARBITRATOR_CERTIFICATES_DIFFER, text)


def test_silent_etcd_member_is_detected():
    text = "the etcd member 192.0.2.2:2379 does not answer"
    assert_only_problem(with_unreachable_etcd(2), FindingKind.ETCD_MEMBER_SILENT, text)


@pytest.mark.parametrize(
    ("group", "text"),
    [
        pytest.param(
            with_unreachable_etcd(2, 3, has_leader=False),
            "the arbitrators' etcd cluster has no quorum, or this host cannot reach "
            f"it, so {CANNOT_LEAD_TEXT}",
            id="no quorum",
        ),
        pytest.param(
            with_unreachable_etcd(1, 2, 3, has_leader=False, problem="its name has no address"),
            "no member of the arbitrators' etcd answers this host (its name has no "
            f"address), so {CANNOT_LEAD_TEXT}",
            id="no member responds",
        ),
        pytest.param(
            with_unreachable_etcd(problem="no space"),
            f"this arbitrator cannot use the group's etcd (no space), {NO_FAILOVER_TEXT}",
            id="error on the leader",
        ),
        pytest.param(
            as_standby(with_unreachable_etcd(problem="wrong password")),
            f"this arbitrator cannot use the group's etcd (wrong password), so {CANNOT_LEAD_TEXT}",
            id="error on a standby",
        ),
    ],
)
def test_failing_etcd_is_detected(group, text):
    assert_only_problem(group, FindingKind.ETCD_FAILING, text)


def test_problem_has_time_and_advice():
    (problem,) = find_group_problems(with_third_arbitrator())
    assert problem.since == GONE_SINCE
    assert problem.about == "arbiter-c"
    assert problem.hint


@pytest.mark.parametrize("kind", STATUS_BY_FINDING)
def test_each_problem_is_detected_in_isolation(kind):
    assert [problem.kind for problem in find_problems(STATUS_BY_FINDING[kind])] == [kind]


def test_idle_enrolment_is_no_problem():
    status = HEALTHY_STATUS | {
        "enrolment": {"pid": None, "idle": True},
        "dashboard": None,
        "connections": 17_999,  # just below the threshold for a warning
    }
    assert list(find_problems(status)) == []


def test_standby_has_only_problems_of_its_group():
    status = {"group": to_json(as_standby(with_third_arbitrator()))}
    (problem,) = find_problems(status)
    assert problem.kind == FindingKind.ARBITRATOR_GONE


@pytest.mark.parametrize(
    ("max_clients", "connections", "expected"),
    [("100", 500, "`max-clients`"), ("0", 100, "`limits.connections`"), ("0", 500, "open files")],
)
def test_connection_hint_names_the_limit_that_applies(max_clients, connections, expected):
    status = HEALTHY_STATUS | {
        "connections": 100,
        "connections_max": 100,
        "limits": {"connections": connections},
        "settings": {"max-clients": max_clients},
    }
    (problem,) = find_problems(status)

    assert expected in problem.hint
    assert ("LimitNOFILE" in problem.hint) is (expected == "open files")
