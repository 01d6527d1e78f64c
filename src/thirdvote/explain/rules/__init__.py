"""Decide what is known about nodes and links, and whether a machine may stop or a VM migrate."""
