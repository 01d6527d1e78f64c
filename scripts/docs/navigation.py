"""A Sphinx extension that builds the site's navigation from the table of contents.

The pages are also read on GitHub, so they cannot contain Sphinx's `toctree` directives. This
extension adds the directives to the home page while Sphinx reads it. Sphinx then warns about any
page that the table of contents does not list.
"""

import posixpath
import re
import shutil

CONTENTS_PAGE = "docs/README"

GROUP_HEADING = re.compile(r"^## (.+)$", re.MULTILINE)
# Matches a relative link to a whole page, and captures its path without the suffix.
PAGE_LINK = re.compile(r"\]\(([^):#]+)\.md\)")


def parse_groups(contents: str) -> dict[str, list[str]]:
    """Return the pages under each heading of the table of contents, as Sphinx names them.

    A page that is linked more than once stays where it first appears.
    """
    _, *parts = GROUP_HEADING.split(contents)
    directory = posixpath.dirname(CONTENTS_PAGE)
    groups = {}
    seen = set()
    for heading, text in zip(parts[::2], parts[1::2], strict=True):
        for path in PAGE_LINK.findall(text):
            page = posixpath.normpath(posixpath.join(directory, path))
            if page not in seen:
                seen.add(page)
                groups.setdefault(heading, []).append(page)
    return groups


def format_toctree(*lines: str) -> str:
    return "\n".join(["", "```{toctree}", ":hidden:", *lines, "```", ""])


def add_navigation(app, page: str, source: list[str]) -> None:
    if page != app.config.root_doc:
        return
    contents = (app.srcdir / f"{CONTENTS_PAGE}.md").read_text(encoding="utf-8")
    source[0] += format_toctree("", "Home <self>", CONTENTS_PAGE)
    for heading, pages in parse_groups(contents).items():
        source[0] += format_toctree(f":caption: {heading}", "", *pages)


def write_index_page(app, error: Exception | None) -> None:
    """Copy the home page to `index.html`, where web servers look for it."""
    if error is None:
        shutil.copyfile(app.outdir / f"{app.config.root_doc}.html", app.outdir / "index.html")


def setup(app) -> None:
    app.connect("source-read", add_navigation)
    app.connect("build-finished", write_index_page)
