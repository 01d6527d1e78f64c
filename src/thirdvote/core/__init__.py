"""The vote itself. Nothing in this package reads a clock, waits or does I/O."""
