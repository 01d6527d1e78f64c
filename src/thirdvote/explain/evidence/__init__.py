"""Decide what is known about nodes and links. These modules word nothing."""
