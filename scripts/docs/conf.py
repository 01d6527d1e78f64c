"""The Sphinx configuration for `make site`. The source directory is the root of the checkout."""

from thirdvote import __version__

project = "thirdvote"
release = __version__

extensions = ["myst_parser", "scripts.docs.navigation"]

root_doc = "README"
include_patterns = ["*.md", "docs/**.md", "bench/README.md"]
# Without this, Sphinx would walk through the virtual environments.
exclude_patterns = [".*", "build", "data", "dist"]

# Render the pages as GitHub does.
myst_heading_anchors = 6
myst_enable_extensions = ["html_image"]
smartquotes = False
highlight_language = "text"

html_theme = "furo"
html_title = f"thirdvote {release}"
html_copy_source = False
html_show_copyright = False
html_use_index = False
