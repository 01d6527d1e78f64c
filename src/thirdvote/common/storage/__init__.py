"""Safe use of the data directory: its lock, private files and SQLite databases."""
