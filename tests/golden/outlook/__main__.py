"""Compare the outlooks with their golden file, or update it."""

import sys

from tests.golden.outlook.table import PATH, render_table
from tests.support.golden_files import main

if __name__ == "__main__":
    sys.exit(main([PATH], lambda _: render_table(), __doc__))
