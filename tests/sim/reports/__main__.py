"""Count false reports in random stories, or show one story.

python -m tests.sim.reports --stories 600 --first-seed 100 --processes 2
python -m tests.sim.reports --seed 17
python -m tests.sim.reports --fixed "clock steps back"
"""

import argparse
import gc
import tempfile
from collections import defaultdict
from itertools import pairwise
from multiprocessing import Pool
from pathlib import Path

from tests.sim.reports.checks import find_violations, is_about_alerts
from tests.sim.reports.fixed_stories import FIXED_STORIES
from tests.sim.reports.player import play
from tests.sim.reports.stories import draw_story


def record(story):
    with tempfile.TemporaryDirectory() as directory:
        return play(story, Path(directory))


def check_seed(seed):
    story = draw_story(seed)
    try:
        return story, find_violations(record(story))
    except Exception as error:
        # One exception must not cost the results of a long run.
        return story, {f"exception: {type(error).__name__}": str(error)}


def describe_node(node):
    if not node.is_running:
        return f"off ({node.down_by})"
    connection = "connected" if node.is_connected else "disconnected"
    quorum = "quorate" if node.is_quorate else "inquorate"
    return f"{quorum}, {connection if node.has_daemon else 'no daemon'}"


def print_story(recording):
    """Print the truth, the banner, the messages and the final history in order of time."""
    lines = [
        (message.at, "message", message.text.replace("\n", " | ")) for message in recording.messages
    ]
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


def print_count(name, stories):
    single_count = sum(len(story.events) == 1 for story in stories)
    overlap_count = sum(story.has_overlap for story in stories)
    simplest = sorted(stories, key=lambda story: len(story.events))[:5]
    seeds = [story.seed for story in simplest]
    print(f"{len(stories):5} {single_count:6} {overlap_count:7}  {name} {seeds}")


def print_counts(results):
    """Print how many stories have each class of violation, and the seeds of the simplest."""
    print("  all single overlap")
    print_count("Stories", list(results))
    for heading, is_alert in (("False statements", False), ("Missing or surplus alerts", True)):
        stories_by_class = defaultdict(list)
        for story, violations in results.items():
            for name in violations:
                if is_about_alerts(name) == is_alert:
                    stories_by_class[name].append(story)
        print()
        print_count(
            heading, [story for story in results if results[story].keys() & stories_by_class]
        )
        for name, stories in sorted(stories_by_class.items()):
            print_count(f"  {name}", stories)


def check_seeds(seeds, process_count, *, is_verbose):
    results = {}
    # The garbage collector would otherwise keep scanning the imported modules.
    with Pool(process_count, initializer=gc.freeze) as pool:
        for story, violations in pool.imap(check_seed, seeds):
            results[story] = violations
            if is_verbose:
                for name, example in violations.items():
                    print(f"{story.seed}: {name} ({example})", flush=True)
    return results


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--stories", type=int, default=100)
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--processes", type=int, default=1)
    parser.add_argument("--verbose", action="store_true", help="also print each violation")
    parser.add_argument("--seed", type=int, help="show this random story")
    parser.add_argument("--fixed", choices=FIXED_STORIES, help="show this fixed story")
    arguments = parser.parse_args()
    if arguments.fixed:
        print_story(record(FIXED_STORIES[arguments.fixed]))
    elif arguments.seed is not None:
        print_story(record(draw_story(arguments.seed)))
    else:
        seeds = range(arguments.first_seed, arguments.first_seed + arguments.stories)
        print_counts(check_seeds(seeds, arguments.processes, is_verbose=arguments.verbose))


if __name__ == "__main__":
    main()
