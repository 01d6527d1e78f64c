"""Tests for the navigation of the documentation site. `make site` checks the real pages."""

from scripts.docs.navigation import parse_groups


def test_pages_are_grouped_by_heading_in_order():
    contents = """\
# Documentation

Start with [Setup](setup.md).

## User guide

| [Setup](setup.md) | Also see the [limits](limits.md#memory) |
| [Backup](backup.md) | Works with [Compose](../compose.yaml) |

## Development

- [Contributing](../CONTRIBUTING.md), after the [setup](setup.md)
- [Benchmarks](../bench/README.md)
- [Upstream](https://example.com/README.md)
"""
    assert parse_groups(contents) == {
        "User guide": ["docs/setup", "docs/backup"],
        "Development": ["CONTRIBUTING", "bench/README"],
    }
