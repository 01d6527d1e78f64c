"""What happened to a cluster in the past."""
