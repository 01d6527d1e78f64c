"""One lasting connection for each outbox, in tests that make thousands of transactions.

An outbox opens its file and checks its schema for each transaction, which takes far longer than the
transaction. Here, it still keeps only what it has committed.
"""

import sqlite3
from contextlib import ExitStack, contextmanager
from functools import cache

import pytest

from thirdvote.dashboard.notify.queue import outbox


class LastingConnection(sqlite3.Connection):
    def close(self):
        self.rollback()


@contextmanager
def keep_outboxes_open():
    initialize = outbox._initialize

    @cache
    def open_once(path, timeout):
        database = sqlite3.connect(path, timeout=timeout, factory=LastingConnection)
        stack.callback(sqlite3.Connection.close, database)
        database.executescript("PRAGMA synchronous = OFF; PRAGMA journal_mode = MEMORY")
        initialize(database)
        return database

    with ExitStack() as stack, pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(outbox, "open_sqlite", open_once)
        monkeypatch.setattr(outbox, "_initialize", lambda database: None)
        monkeypatch.setattr(outbox, "create_private", cache(outbox.create_private))
        yield
