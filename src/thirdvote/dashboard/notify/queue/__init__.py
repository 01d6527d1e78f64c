"""Store messages until each target has them, and decide about retries."""
