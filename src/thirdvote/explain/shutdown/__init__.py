"""Decide whether a machine may be shut down, and when a VM may be migrated."""
