"""Fixtures shared by the tests of the dashboard's pages."""

import pytest

from thirdvote.dashboard.web.pages import manual_index


@pytest.fixture(autouse=True, scope="module")
def _list_headlines_once(example_headlines):
    """Share the examples among all indexes. For a small manual, they are nearly all the work."""
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(manual_index, "list_headlines", lambda: iter(example_headlines))
        yield


@pytest.fixture(scope="session")
def example_headlines():
    return list(manual_index.list_headlines())
