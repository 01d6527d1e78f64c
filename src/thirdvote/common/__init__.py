"""Code that several processes share. Each subpackage has one job, and imports no program."""
