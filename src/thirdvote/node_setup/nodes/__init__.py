"""Inspect and change what the nodes of a running cluster have: packages, files, locks and keys."""
