"""Choose the timeouts of a failover, and report what else it depends on."""
