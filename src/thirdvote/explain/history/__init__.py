"""What happened to a cluster in the past. This package does no I/O.

states      The *record*: one state for each node, and one for quorum, at every moment.
record      Replays the stored events into a record.
hindsight   Corrects the replayed states with what later states show.
gaps        Makes the states unknown where events may be missing.
incidents   Reads entries, incidents and planned shutdowns from a record.
dead_links  Reads the outages of links, which are not part of a record, from the events.
texts       Words the entries.
"""
