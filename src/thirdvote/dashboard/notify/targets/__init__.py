"""Parse, check, name and save the targets' addresses."""
