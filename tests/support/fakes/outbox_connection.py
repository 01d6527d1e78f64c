"""One lasting connection for each outbox and thread, in tests that make many transactions.

An outbox opens its file and checks its schema for each transaction, which takes far longer than the
transaction. Here, it still keeps only what it has committed.
"""

import sqlite3
import threading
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
    def open_once(path, timeout, thread):
        database = sqlite3.connect(
            path, timeout=timeout, factory=LastingConnection, check_same_thread=False
        )
        stack.callback(sqlite3.Connection.close, database)
        database.executescript("PRAGMA synchronous = OFF; PRAGMA journal_mode = MEMORY")
        initialize(database)
        return database

    def open_sqlite(path, timeout):
        return open_once(path, timeout, threading.get_ident())

    with ExitStack() as stack, pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(outbox, "open_sqlite", open_sqlite)
        monkeypatch.setattr(outbox, "_initialize", lambda database: None)
        monkeypatch.setattr(outbox, "create_private", cache(outbox.create_private))
        yield
