"""Check that the commands we tell users to type are valid for `sh` and for our own CLI."""

from __future__ import annotations

import shlex
import subprocess

import click

from thirdvote.cli.main import thirdvote
from thirdvote.errors import UserError

SEPARATORS = ("&&", "||", ";", "|", "&")


def find_command_errors(lines):
    """Return a message for each shell syntax error and each invalid `thirdvote` command."""
    errors = []
    for line in dict.fromkeys(lines):
        syntax_check = subprocess.run(
            ["sh", "-n"], input=f"{line}\n", capture_output=True, text=True, timeout=60, check=False
        )
        if syntax_check.returncode:
            errors.append(f"{line}: {syntax_check.stderr.strip()}")
            continue
        for command in split_commands(line):
            if error := _find_usage_error(command):
                errors.append(f"{line}: {error}")
    return errors


def split_commands(line):
    """Split a shell line into commands, each a list of words. Comments are dropped."""
    lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    commands: list[list[str]] = [[]]
    for word in lexer:
        if word in SEPARATORS:
            commands.append([])
        else:
            commands[-1].append(word)
    return [words for words in commands if words]


def _find_usage_error(words):
    """Return why our CLI rejects a command, or "" if it is valid or runs another program."""
    words = words[1:] if words[0] == "sudo" else words
    if words[0] != "thirdvote":
        return ""
    command: click.Command = thirdvote
    arguments = words[1:]
    try:
        while isinstance(command, click.Group) and arguments:
            subcommand = command.get_command(click.Context(command), arguments[0])
            if subcommand is None:
                break
            command = subcommand
            arguments = arguments[1:]
        if arguments == ["--help"] or (isinstance(command, click.Group) and not arguments):
            return ""
        # "N" is a placeholder for a node ID.
        command.make_context(" ".join(words), ["2" if word == "N" else word for word in arguments])
    except click.MissingParameter:
        return ""  # A text may mention a command without its required arguments.
    except (click.ClickException, UserError) as error:
        return str(error)
    return "" if command is not thirdvote else "no such command"
