"""`python -m tests.golden.transcripts`: plays all transcripts;
`--rewrite` writes what commands say now into them, to be read as a diff.
"""

import sys
import tempfile
from pathlib import Path

from tests.golden.transcripts.transcript import find_transcripts, play_transcript
from tests.support.golden_files import main


def play_in_temp_dir(text):
    with tempfile.TemporaryDirectory() as directory:
        return play_transcript(text, Path(directory).resolve())


if __name__ == "__main__":
    sys.exit(main(find_transcripts(), play_in_temp_dir, __doc__))
