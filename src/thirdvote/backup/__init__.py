"""Back up and restore a data directory."""
