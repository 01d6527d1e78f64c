"""Decide what is wrong with a cluster or the arbitrator, and how urgent it is."""
