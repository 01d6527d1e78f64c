"""Scripts that generate parts of the documentation from the program."""
