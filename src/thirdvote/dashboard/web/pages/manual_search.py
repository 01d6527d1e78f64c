"""Run searches of the manual without holding up the rest of the dashboard.

Anyone can search, and this process also sends the notifications. So searches run one at a time in
a thread of their own: they use neither the event loop nor its default executor, which the
notifications need.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from thirdvote.dashboard.web.pages.manual_index import ManualIndex, Result

# More than the people who use one dashboard. Further searches are refused.
MAX_PENDING_SEARCHES = 8

# A busy thread competes with the event loop for the interpreter. After each search, it therefore
# rests this many times as long as it worked. That limits searching to a fifth of a processor.
REST_FACTOR = 4


class SearchBusyError(Exception):
    """Too many searches are waiting."""


class ManualSearch:
    def __init__(self, pages: Mapping[str, Path]) -> None:
        self._pages = pages
        self._index: ManualIndex | None = None
        self._executor = ThreadPoolExecutor(1, "search")
        self._pending_count = 0
        self._resume_at = 0.0

    async def submit(self, query: str) -> list[Result]:
        """Wait for the earlier searches, and return the results of this one.

        Raises:
            SearchBusyError: The queue is full.
        """
        if self._pending_count >= MAX_PENDING_SEARCHES:
            raise SearchBusyError
        self._pending_count += 1
        try:
            return await asyncio.wrap_future(self._executor.submit(self._search, query))
        finally:
            self._pending_count -= 1

    def load_index(self) -> ManualIndex:
        """Return the index. The first call builds it, which takes seconds on a slow host."""
        if self._index is None:
            # Imported here, so that the search takes no memory until somebody uses it.
            from thirdvote.dashboard.web.pages.manual_index import ManualIndex
            from thirdvote.dashboard.web.pages.manual_sections import load_sections

            self._index = ManualIndex(load_sections(self._pages))
        return self._index

    def _search(self, query: str) -> list[Result]:
        index = self.load_index()
        time.sleep(max(0, self._resume_at - time.monotonic()))
        started_at = time.thread_time()
        results = index.search(query)
        self._resume_at = time.monotonic() + REST_FACTOR * (time.thread_time() - started_at)
        return results
