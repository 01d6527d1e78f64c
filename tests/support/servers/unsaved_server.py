"""A real `Server` without a ledger."""

from thirdvote.arbitrator.server import Server
from thirdvote.core.voting.interface import Persisted


def create_unsaved_server(*arguments, **options):
    """Return a `Server` that acknowledges its ledger records without storing them."""

    def acknowledge(effect):
        server.feed(Persisted((effect.ticket,)))

    server = Server(*arguments, persist=acknowledge, **options)
    return server
