"""A command line for comparing golden files with the current output, and for updating them."""

import argparse
import difflib
import sys


def main(paths, regenerate, description):
    """Print a diff between each file and `regenerate(text)`, and return the exit status.

    With --rewrite, also update the files.
    """
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument(
        "--rewrite", action="store_true", help="write what came of it into the files"
    )
    rewrite = parser.parse_args().rewrite
    changed_count = 0
    for path in paths:
        old_text = path.read_text(encoding="utf-8")
        new_text = regenerate(old_text)
        if new_text == old_text:
            continue
        changed_count += 1
        diff = difflib.unified_diff(
            old_text.splitlines(keepends=True),
            new_text.splitlines(keepends=True),
            fromfile=path.name,
            tofile=f"{path.name}, as it is",
        )
        sys.stdout.writelines(diff)
        if rewrite:
            path.write_text(new_text, encoding="utf-8")
    print(f"{len(paths)} files, {changed_count} {'rewritten' if rewrite else 'different'}")
    return 1 if changed_count and not rewrite else 0
