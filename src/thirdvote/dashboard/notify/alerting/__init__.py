"""Decide what to tell, when, and in which words. This package does no I/O."""
