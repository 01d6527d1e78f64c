"""What happened to a cluster in the past. This package does no I/O.

states      The *record*: one state for each node, and one for quorum, at every moment.
record      Replays the stored events into a record. No other module interprets them.
hindsight   Corrects the replayed states with what later states show.
gaps        Makes the states unknown where events may be missing.
incidents   Reads entries, incidents and planned shutdowns from a record.
texts       Words the entries.
"""
