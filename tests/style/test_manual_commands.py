"""Tests that the Docker commands in the manual are covered by end-to-end tests."""

import re

from tests.style.tree import ROOT
from tests.support.doc_commands import DOC_PAGES, MARKED_BLOCK_PATTERN, read_marked_blocks

# Matches code blocks and table cells that contain a Docker command.
DOCKER_COMMAND = re.compile(
    r"^```\w+\n(?:(?!```).)*?\bdocker .*?```|^\|[^\n]*`[^`\n]*\bdocker (?!exec)[^`\n]+`",
    re.MULTILINE | re.DOTALL,
)


def test_docker_commands_are_tested_or_exempted():
    """An HTML comment names the test or the reason; see `tests/support/doc_commands.py`."""
    texts = {
        page.name: MARKED_BLOCK_PATTERN.sub("", page.read_text(encoding="utf-8"))
        for page in DOC_PAGES
    }
    unmarked_commands = [
        f"{name}: {match[0][-200:]}"
        for name, text in texts.items()
        for match in DOCKER_COMMAND.finditer(text)
    ]
    assert unmarked_commands == []


def test_every_marked_command_is_used_by_a_test():
    tests = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "tests/e2e").rglob("*.py"))
    assert [name for name in read_marked_blocks() if f'"{name}"' not in tests] == []


def test_move_copies_the_backup_before_the_shutdown():
    (page,) = (page for page in DOC_PAGES if page.name == "backup.md")
    text = " ".join(page.read_text(encoding="utf-8").split())
    _, after_backup = text.split("<!-- test: leave-old-host -->")
    before_shutdown, _ = after_backup.split("shut it down")

    assert "Copy the backup and the saved files" in before_shutdown
