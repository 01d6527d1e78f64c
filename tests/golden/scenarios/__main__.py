"""`python -m tests.golden.scenarios`: plays all stories;
`--rewrite` writes what came of each line into them, to be looked at as a diff.
"""

import sys

from tests.golden.scenarios.story import find_stories, play_story
from tests.support.golden_files import main

if __name__ == "__main__":
    sys.exit(main(find_stories(), play_story, __doc__))
