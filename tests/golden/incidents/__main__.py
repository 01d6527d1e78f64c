"""`python -m tests.golden.incidents`: plays all stories;
`--rewrite` writes what people see now into them, to be read as a diff.
"""

import sys
import tempfile
from pathlib import Path

from tests.golden.incidents.player import find_stories, play_story
from tests.support.golden_files import main


def play_in_temp_dir(text):
    with tempfile.TemporaryDirectory() as directory:
        return play_story(text, Path(directory).resolve())


if __name__ == "__main__":
    sys.exit(main(find_stories(), play_in_temp_dir, __doc__))
