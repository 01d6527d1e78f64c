"""Store the ledger, without blocking the event loop."""
