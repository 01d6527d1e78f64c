"""Extract the visible text of an HTML page."""

import re
from html.parser import HTMLParser


class _TextExtractor(HTMLParser):
    """Collects the text of a page, with one line for each block element."""

    BLOCK_TAGS = frozenset(
        {"h1", "h2", "h3", "p", "li", "header", "td", "th", "dt", "dd", "summary"}
    )
    SKIPPED_TAGS = frozenset({"head", "svg", "nav", "form", "button", "footer"})

    def __init__(self):
        super().__init__()
        self.lines = [""]
        self._skip_depth = 0

    def handle_starttag(self, tag, attrs):
        self._skip_depth += tag in self.SKIPPED_TAGS
        if tag in self.BLOCK_TAGS or tag == "br":
            self.lines.append("")

    def handle_endtag(self, tag):
        self._skip_depth -= tag in self.SKIPPED_TAGS
        if tag in self.BLOCK_TAGS:
            self.lines.append("")

    def handle_data(self, data):
        if not self._skip_depth:
            self.lines[-1] += data


def extract_text_lines(page: str) -> list[str]:
    """Return the text lines of a page's <main>, with times shortened to HH:MM as in a browser."""
    # Nearly every node has this default, so keep only the exceptions.
    page = re.sub(r'<a class="may-be-off no".*?</a>', "", page, flags=re.DOTALL)
    extractor = _TextExtractor()
    extractor.feed(page[page.index("<main") : page.index("</main>")])
    lines = [
        re.sub(r"\d{4}-\d\d-\d\d (\d\d:\d\d):\d\d UTC", r"\1", " ".join(line.split()))
        for line in extractor.lines
    ]
    return [line for line in lines if line]
