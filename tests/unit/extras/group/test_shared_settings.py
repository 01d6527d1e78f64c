"""Tests for settings that are changed on any member of a group.

The last change wins, and no vote moves sooner than promised.
"""

from dataclasses import replace

from hypothesis import example, given
from hypothesis import strategies as st

from thirdvote.core.settings import ClusterSettings, Limits, Settings
from thirdvote.core.settings.sources import ConfigFile, resolve
from thirdvote.extras.group.shared_settings import GroupSettings, LocalSettings, overridden_names
from thirdvote.extras.group.shared_values import extract_values, merge_values, with_values
from thirdvote.types import ClusterName, Handover

DEFAULT_TOKEN_MS = 3_000
TIMES = st.sampled_from(("1000", "3000", "30000", "60000"))
VALUES = {
    # "a.b" is the name of a cluster.
    "handover": st.sampled_from(("safe", "fast", "stock")),
    "late-answers": st.just("off"),
    "limits.dead-peer-coefficient": st.sampled_from(("1.2", "2.0")),
    "clusters.handover.a.b": st.sampled_from(("safe", "fast", "stock")),
    "clusters.token.a.b": TIMES,
    "clusters.sync-timeout.a.b": TIMES,
    "clusters.wait-for-all.a.b": st.sampled_from(("on", "off")),
    "clusters.ha-guests.a.b": st.sampled_from(("on", "off")),
}
LOCAL_VALUES = st.fixed_dictionaries({}, optional=VALUES)


def report(shared, member_id, values):
    """Return the group's settings after a member has reported its own."""
    return shared.with_report(LocalSettings(member_id, "", values), "")


@given(LOCAL_VALUES, st.lists(st.tuples(st.integers(0, 2), LOCAL_VALUES)))
def test_last_change_wins(first, changes):
    """All three arbitrators start with the same settings."""
    shared = GroupSettings()
    for number in range(3):
        shared = report(shared, str(number), first)
    expected = dict(first)
    last_sent = [first] * 3

    for number, local in changes:
        for name in VALUES:
            if local.get(name) != last_sent[number].get(name):
                expected.pop(name, None)
                if name in local:
                    expected[name] = local[name]
        last_sent[number] = local

        shared = report(shared, str(number), local)

        assert shared.values == expected


def wait_scores(values):
    """Return a score for each setting that is higher when the vote waits longer."""
    settings = with_values(Settings(), values)
    policy = settings.get_policy(ClusterName(b"a.b"))
    handover = (Handover.STOCK, Handover.FAST, Handover.SAFE).index(policy.handover)
    return {
        "handover": handover,
        "sync-timeout": policy.sync_timeout_ms,
        "token": policy.token_ms or DEFAULT_TOKEN_MS,
        "wait-for-all": policy.wait_for_all,
        "ha-guests": (False, None, True).index(policy.ha_guests),
        "dead-peer-coefficient": settings.limits.dead_peer_coefficient,
    }


@given(LOCAL_VALUES, LOCAL_VALUES)
@example({"clusters.ha-guests.a.b": "off"}, {"clusters.ha-guests.a.b": "on"})
def test_first_merge_never_shortens_a_wait(group, local):
    before = wait_scores(group)
    after = wait_scores(merge_values(group, None, local))
    assert all(after[name] >= before[name] for name in before)
    for name in local.keys() - {"late-answers", "handover"}:
        score_name = name.split(".")[1]  # the part after "limits." or "clusters."
        assert after[score_name] >= wait_scores({name: local[name]})[score_name]


CLUSTERS = st.dictionaries(
    st.text(min_size=1, max_size=5)
    .filter(lambda text: text.isprintable())
    .map(lambda text: ClusterName(text.encode())),
    st.builds(
        ClusterSettings,
        handover=st.none() | st.sampled_from(Handover),
        token_ms=st.none() | st.integers(100, 60_000),
        wait_for_all=st.none() | st.booleans(),
        names=st.none() | st.just({1: "pve1"}),
    ),
    max_size=3,
)


@given(
    st.builds(
        Settings, handover=st.sampled_from(Handover), late_answers=st.booleans(), clusters=CLUSTERS
    ),
    st.floats(1, 3),
)
def test_settings_round_trip_through_strings(settings, coefficient):
    settings = replace(settings, limits=Limits(dead_peer_coefficient=coefficient))
    values = extract_values(settings)
    restored = with_values(Settings(), values)
    assert extract_values(restored) == values
    for cluster in settings.clusters:
        assert restored.get_policy(cluster) == settings.get_policy(cluster)

    # Node names are local, and survive when the group has no settings.
    named = {
        name: ClusterSettings(names=local.names)
        for name, local in settings.clusters.items()
        if local.names
    }
    assert with_values(settings, {}).clusters == named


def test_conflicting_limits_fall_back_to_defaults():
    values = {"limits.heartbeat-ms-min": "9000", "limits.heartbeat-ms-max": "5000"}

    limits = with_values(Settings(), values).limits

    assert limits.heartbeat_ms_min == Limits().heartbeat_ms_min
    assert limits.heartbeat_ms_max == Limits().heartbeat_ms_max


def test_explicit_default_counts_as_change():
    def parse_settings(text):
        return resolve({}, {}, ConfigFile("thirdvote.toml", text), "/nowhere").settings

    safe = parse_settings('handover = "safe"')
    shared = GroupSettings()
    for number, settings in (
        ("", parse_settings("")),
        ("2", parse_settings("")),
        ("2", parse_settings('handover = "fast"')),
        ("", safe),
    ):
        shared = report(shared, number, extract_values(settings))

    assert with_values(Settings(), shared.values).handover is Handover.SAFE
    assert overridden_names(safe, shared) == ()
    assert overridden_names(safe, replace(shared, values={})) == (), "unset means the default"
