"""Property tests that edits to corosync.conf leave everything else byte for byte."""

import difflib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.hypothesis_examples import scale_examples
from tests.support.samples.corosync_confs import ALL_CONFS, with_nodes
from thirdvote.node_setup.conf import cluster, conf_edit
from thirdvote.node_setup.conf.conf_edit import Timeouts
from thirdvote.node_setup.conf.corosync_conf import ConfError, ConfigDocument

pytestmark = pytest.mark.slow

BLANKS = st.text(" \t", max_size=4)
# Blank and comment lines, which may appear anywhere.
NOISE = st.one_of(
    BLANKS,
    st.builds(
        "{}#{}".format,
        BLANKS,
        st.text(st.characters(exclude_characters="\n\r\0", exclude_categories=["Cs"]), max_size=20),
    ),
)

WORD = st.from_regex(r"[a-z_]{1,8}", fullmatch=True)
VALUE = st.from_regex(r"[A-Za-z0-9.:/_-]([A-Za-z0-9.:/_ -]{0,12}[A-Za-z0-9.:/_-])?", fullmatch=True)


@st.composite
def confs(draw):
    """Draw a distribution's file with varied blanks, comments, sections, line ends and nodes."""
    template = draw(st.sampled_from(list(ALL_CONFS.values())))
    node_count = draw(st.sampled_from([2, 3, 4, 6]))
    lines = with_nodes(template, node_count).splitlines()
    for position, noise in draw(st.lists(st.tuples(st.integers(0, len(lines)), NOISE), max_size=8)):
        lines.insert(position, noise)
    if draw(st.booleans()):
        lines += [
            f"{draw(WORD)}_own {{",
            *(f"  {draw(WORD)}:{draw(BLANKS)}{draw(VALUE)}{draw(BLANKS)}" for _ in range(3)),
            "}",
        ]
    end = draw(st.sampled_from(["\n", "\n", "\r\n"]))
    return end.join(lines) + draw(st.sampled_from([end, end, ""]))


def diff_lines(before, after):
    """Return the removed lines and the added lines."""
    old = before.split("\n")
    new = after.split("\n")
    matcher = difflib.SequenceMatcher(a=old, b=new, autojunk=False)
    removed = []
    added = []
    for tag, old_start, old_end, new_start, new_end in matcher.get_opcodes():
        if tag != "equal":
            removed += old[old_start:old_end]
            added += new[new_start:new_end]
    return removed, added


@given(confs())
@settings(max_examples=scale_examples(150), deadline=None)
def test_add_and_remove_device_changes_only_version(text):
    original = cluster.parse_cluster(text)
    device = cluster.choose_device(original, forced=True)

    joined = conf_edit.with_device(text, "arbitrator.example.org", device, timeouts=Timeouts(5_000))
    assert cluster.parse_cluster(joined).device is not None
    restored = conf_edit.without_device(joined)

    # Undo the changes that are meant to stay.
    if original.expected_votes is not None:  # The original value may have been wrong.
        expected_votes = str(original.expected_votes)
        restored = conf_edit.set_value(restored, conf_edit.EXPECTED_VOTES_KEY, expected_votes)
    if original.version is not None:
        restored = conf_edit.set_value(restored, conf_edit.VERSION_KEY, str(original.version))
    if len(original.nodes) > 2 and original.two_node:  # two_node was invalid here, and stays off.
        restored = conf_edit.set_value(restored, conf_edit.TWO_NODE_KEY, "1")
    assert restored == text


@given(confs())
@settings(max_examples=scale_examples(150), deadline=None)
def test_adding_device_changes_only_expected_lines(text):
    original = cluster.parse_cluster(text)
    device = cluster.choose_device(original, forced=True)

    edited = conf_edit.with_device(text, "10.0.0.9", device)

    removed, added = diff_lines(text, edited)
    for line in removed:
        assert line.strip().startswith(("config_version:", "two_node:", "expected_votes:"))
    assert len(added) - len(removed) <= 12
    joined = cluster.parse_cluster(edited)
    assert joined.node_votes == original.node_votes
    assert not joined.two_node


@given(confs(), WORD, WORD, VALUE)
@settings(max_examples=scale_examples(150), deadline=None)
def test_set_value_changes_only_that_key(text, section, key, value):
    path = f"{section}.{key}"

    def other_keys(conf):
        return {name: entry for name, entry in ConfigDocument(conf).keys.items() if name != path}

    edited = conf_edit.set_value(text, path, value)
    edited_twice = conf_edit.set_value(edited, path, value)

    assert ConfigDocument(edited).value(path) == value
    assert edited_twice == edited
    assert other_keys(edited) == other_keys(text)


@given(st.text(max_size=300))
@settings(max_examples=scale_examples(300), deadline=None)
def test_any_text_is_parsed_or_rejected(text):
    try:
        document = ConfigDocument(text)
    except ConfError:
        return
    assert "".join(document.lines) == text
