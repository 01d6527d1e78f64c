"""Data types that describe the state of the vote: clusters, events and their reasons.

Nothing in this package does I/O.
"""
