"""The `thirdvote` command-line interface.

`main` lists the commands and the modules that implement them. Commands print through `output`. The
docstring of a click command is its `--help` text, which is why it starts in lower case.
"""
