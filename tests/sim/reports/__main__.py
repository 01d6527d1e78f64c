"""Count false reports in random stories, or show one story.

python -m tests.sim.reports --stories 600
python -m tests.sim.reports --seed 17
"""

import argparse
import tempfile
from collections import defaultdict
from itertools import pairwise
from pathlib import Path

from tests.sim.reports.checks import find_violations
from tests.sim.reports.player import play
from tests.sim.reports.stories import draw_story


def play_seed(seed):
    with tempfile.TemporaryDirectory() as directory:
        return play(draw_story(seed), Path(directory))


def describe_node(node):
    if not node.is_running:
        return f"off ({node.down_by})"
    connection = "connected" if node.is_connected else "disconnected"
    quorum = "quorate" if node.is_quorate else "inquorate"
    return f"{quorum}, {connection if node.has_daemon else 'no daemon'}"


def print_story(recording):
    """Print the truth, the banner, the messages and the final history in order of time."""
    lines = [(message.at, "message", message.title) for message in recording.messages]
    for at, (previous, truth) in enumerate(pairwise(recording.truths), 1):
        if truth != previous:
            parts = [f"pve{number} {describe_node(node)}" for number, node in truth.nodes.items()]
            parts += [] if truth.have_contact else ["no contact"]
            parts += [] if truth.is_arbitrator_running else ["no arbitrator"]
            lines.append((at, "truth", "; ".join(parts)))
    for previous, look in pairwise([None, *recording.looks]):
        if previous is None or look.headline != previous.headline:
            lines.append((look.at, "banner", f"{look.state}: {look.headline}"))
    final = recording.looks[-1]
    lines += [(at, "history", text) for at, text in final.history_command]
    lines += [(at, "planned", text) for at, text in final.shutdowns]
    for row in final.rows:
        lines.append((row.began_at, "row", f"{row.health}: {row.title}|{row.outcome}|{row.length}"))

    print(recording.story)
    for at, source, text in sorted(lines):
        print(f"{at:5.0f} {source:8} {text}")
    for name, example in find_violations(recording).items():
        print(f"{name} ({example})")


def print_counts(recordings):
    """Print how many stories have each class of violation, and the first seeds."""
    stories_by_class = defaultdict(list)
    for recording in recordings:
        violations = list(find_violations(recording))
        for name in ["(stories)", *(["(any)"] if violations else []), *violations]:
            stories_by_class[name].append(recording.story)
    print("  all single overlap")
    for name, stories in sorted(stories_by_class.items()):
        single_count = sum(len(story.events) == 1 for story in stories)
        overlap_count = sum(story.has_overlap for story in stories)
        simplest = sorted(stories, key=lambda story: len(story.events))[:5]
        seeds = [story.seed for story in simplest]
        print(f"{len(stories):5} {single_count:6} {overlap_count:7}  {name} {seeds}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--stories", type=int, default=100)
    parser.add_argument("--seed", type=int)
    arguments = parser.parse_args()
    if arguments.seed is None:
        print_counts(map(play_seed, range(arguments.stories)))
    else:
        print_story(play_seed(arguments.seed))
