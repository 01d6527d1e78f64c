"""The browser that tests and screenshots use."""

import shutil

# The headless shell renders with the same engine, but needs far less CPU time for each new page.
CHROMIUM = shutil.which("chromium-headless-shell") or shutil.which("chromium")
