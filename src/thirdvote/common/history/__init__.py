"""The event history: its SQLite file, and the cluster states that are derived from it.

The arbitrator and the dashboard each have their own file.
"""
