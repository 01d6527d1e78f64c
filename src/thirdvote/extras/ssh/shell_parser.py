"""Parse the shell scripts that programs send over SSH. This module does no I/O.

It supports quotes, variables, `$(…)`, pipes, redirections, here-documents, groups, `if`, `!`, `&&`,
`||` and `;`, as POSIX defines them. It rejects loops, functions, glob patterns, arithmetic and
background commands.

The result is a tree. A `Script` is a sequence of pipelines, a `Pipeline` has commands, and each
`Word` of a command is a sequence of parts. For example, `cd && cat "$HOME"/key | grep ssh` becomes:

    Pipeline, connector ";"     SimpleCommand: cd
    Pipeline, connector "&&"    SimpleCommand: cat "$HOME"/key
                                SimpleCommand: grep ssh

The word `"$HOME"/key` has a quoted `Variable` and the unquoted `Text` "/key". Each part records
whether it was quoted, because the interpreter splits only unquoted values at blanks.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import NoReturn

from thirdvote.core.portable.quoting import quoted
from thirdvote.errors import UserError
from thirdvote.extras.ssh.files import HOME

# The script of ssh-copy-id has about 800 characters.
MAX_SCRIPT_CHARS = 16_384

# The nesting of groups, conditions and substitutions. ssh-copy-id needs 3.
MAX_DEPTH = 20

NOT_A_SHELL_HINT = (
    "this is not a real shell: it answers what `pvecm qdevice setup`, crmsh, ssh-copy-id and "
    "scripts send to connect a cluster"
)


@dataclass(frozen=True, slots=True)
class Text:
    """A literal part of a word."""

    value: str
    is_quoted: bool


@dataclass(frozen=True, slots=True)
class Variable:
    """`$NAME`, `${NAME}`, `${NAME-DEFAULT}` or `${NAME:-DEFAULT}`."""

    name: str
    is_quoted: bool
    default: str | None = None
    # With `:-`, the default also replaces a value that is set but empty.
    default_if_empty: bool = False


@dataclass(frozen=True, slots=True)
class CommandSubstitution:
    """`$(…)` or backquotes, which expand to the output of a script."""

    script: Script
    is_quoted: bool


WordPart = Text | Variable | CommandSubstitution
Word = tuple[WordPart, ...]

# Between these words, a shell does not split values, and `<` and `>` are comparisons.
TEST_START: Word = (Text("[[", is_quoted=False),)
TEST_END: Word = (Text("]]", is_quoted=False),)


@dataclass(frozen=True, slots=True)
class Redirection:
    """A redirection of one file descriptor."""

    fd: int
    # `>`, `>>`, `<`, `>&`, or `<<`, for which `target` is the text of the here-document.
    operator: str
    target: Word


@dataclass(frozen=True, slots=True)
class SimpleCommand:
    """`NAME=VALUE… WORD… REDIRECTION…`, where each part may be missing."""

    assignments: tuple[tuple[str, Word], ...]
    words: tuple[Word, ...]
    redirections: tuple[Redirection, ...]


@dataclass(frozen=True, slots=True)
class Group:
    """`{ …; }`, or the subshell `( … )`."""

    body: Script
    is_subshell: bool
    redirections: tuple[Redirection, ...]


@dataclass(frozen=True, slots=True)
class If:
    """An `if` command. `branches` has the condition and body of the `if` and of each `elif`."""

    branches: tuple[tuple[Script, Script], ...]
    else_body: Script
    redirections: tuple[Redirection, ...]


Command = SimpleCommand | Group | If


@dataclass(frozen=True, slots=True)
class Pipeline:
    """One or more commands, joined by `|`."""

    # The operator that precedes the pipeline: `&&`, `||`, or otherwise `;`.
    connector: str
    commands: tuple[Command, ...]
    is_negated: bool


Script = tuple[Pipeline, ...]


def parse(text: str, depth: int = 0) -> Script:
    """Parse a script that is already nested `depth` levels deep.

    Raises:
        UserError: If it is invalid, exceeds a limit, or uses unsupported syntax.
    """
    if len(text) > MAX_SCRIPT_CHARS:
        raise UserError(f"the script has more than {MAX_SCRIPT_CHARS} characters", NOT_A_SHELL_HINT)
    parser = _Parser(text, depth)
    script = parser.parse_script()
    if leftover := parser.next_token():
        parser.reject(leftover)
    return script


def is_glob(text: str) -> bool:
    """Return whether a real shell would expand the text to matching file names."""
    _, _, after_bracket = text.partition("[")
    # A `]` directly after `[` is a member of the set, and does not close it.
    has_character_set = "]" in after_bracket[1:]
    return "*" in text or "?" in text or has_character_set


def _is_brace_expansion(text: str) -> bool:
    _, _, after_brace = text.partition("{")
    return "}" in after_brace and ("," in after_brace or ".." in after_brace)


def quote_for_message(text: str) -> str:
    """Quote untrusted text: cut it to 100 characters, and escape unprintable ones."""
    if len(text) > 100:
        text = f"{text[:97]}..."
    return quoted(text)


# Blanks, line continuations, and comments. A `#` starts a comment only at the start of a word.
_BLANKS_RE = re.compile(r"(?:[ \t]|\\\n|(?<![^ \t\n;&|()])#[^\n]*)+")
_OPERATOR_RE = re.compile(r"&&|\|\||;;|\|&|[;&|()\n]")
# Also matches unsupported operators, so that they are rejected instead of being misread.
_REDIRECTION_RE = re.compile(
    r"(?P<fd>[0-9]?)(?P<operator><<<|<<-|<<|>>|>&|<&|<>|>\||<\(|>\(|<|>)|(?P<both>&>>?)"
)
# `$NAME`, `$1`, `$?` or `$#`, or the same in braces with an optional literal default.
_VARIABLE_RE = re.compile(
    r"\$(?:(?P<name>[A-Za-z_]\w*|[0-9?#])"
    r"|\{(?P<braced_name>\w+|[?#])(?:(?P<operator>:?-)(?P<default>[^}'\"\\$`]*))?\})",
    re.ASCII,
)
ASSIGNMENT_RE = re.compile(r"(?P<name>[A-Za-z_]\w*)=", re.ASCII)
# Runs of characters without a special meaning, outside and inside double quotes.
_UNQUOTED_TEXT_RE = re.compile(r"""[^ \t\n;&|()<>'"\\$`]+""")
_QUOTED_TEXT_RE = re.compile(r"""[^"$`\\]+""")
_BACKQUOTED_RE = re.compile(r"`((?:[^`\\]|\\.)*)`", re.DOTALL)
_TILDE_RE = re.compile(r"~(?:root)?(?=/|$)")

_UNSUPPORTED_KEYWORDS = frozenset(
    {"for", "while", "until", "case", "function", "select", "coproc", "time"}
)
_CLOSING_KEYWORDS = frozenset({"then", "elif", "else", "fi", "}", "do", "done", "esac"})


class _Parser:
    """A recursive descent parser. It has no separate lexer, and `_pos` never moves back.

    The methods follow this simplified grammar:

        script     pipeline, repeated with `&&`, `||`, `;` or a newline in between
        pipeline   [`!`] command, repeated with `|` in between
        command    `{` script `}`, `(` script `)`, `if` … `fi`, or a simple command
        simple     assignments and then words, with redirections anywhere
        word       adjacent pieces of text, quotes, variables and `$(` script `)`

    Some text is read more than once. `next_token` only looks ahead. The contents of backquotes and
    of an unquoted here-document go to a second parser. A here-document is also cut out of `_text`
    as soon as its `<<` is parsed.
    """

    def __init__(self, text: str, depth: int) -> None:
        self._text = text
        self._pos = 0
        self._depth = depth

    def reject(self, construct: str) -> NoReturn:
        raise UserError(
            f"{quote_for_message(construct)} is not understood in this command: "
            f"{quote_for_message(self._text.strip())}",
            NOT_A_SHELL_HINT,
        )

    def next_token(self) -> str:
        """Skip blanks, and return the next token without consuming it.

        A token is an operator, the unquoted start of a word, or otherwise a single character. It is
        empty at the end of the text.
        """
        self._skip_blanks()
        match = self._match(_OPERATOR_RE) or self._match(_UNQUOTED_TEXT_RE)
        return match[0] if match else self._peek_char()

    def _match(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        return pattern.match(self._text, self._pos)

    def _consume_match(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        match = self._match(pattern)
        if match:
            self._pos = match.end()
        return match

    def _peek_char(self, offset: int = 0) -> str:
        """Return a character without consuming it, or an empty string past the end."""
        index = self._pos + offset
        return self._text[index : index + 1]

    def _expect(self, expected: str) -> None:
        token = self.next_token()
        if token != expected:
            self.reject(token or f"a missing {expected}")
        self._pos += len(expected)

    def _skip_blanks(self) -> None:
        self._consume_match(_BLANKS_RE)

    def _skip_newlines(self) -> None:
        while self.next_token() == "\n":
            self._pos += 1

    def parse_script(self, *terminators: str) -> Script:
        """Parse pipelines up to one of the terminators, which is not consumed."""
        self._depth += 1
        if self._depth > MAX_DEPTH:
            raise UserError(f"more than {MAX_DEPTH} commands are nested", NOT_A_SHELL_HINT)

        pipelines: list[Pipeline] = []
        connector = ";"
        self._skip_newlines()
        while (token := self.next_token()) and token not in terminators:
            pipelines.append(self._parse_pipeline(connector))
            connector = self.next_token()
            if connector not in ("&&", "||", ";", "\n"):
                break
            self._pos += len(connector)
            self._skip_newlines()
            if connector == "\n":
                connector = ";"

        has_dangling_connector = connector in ("&&", "||")
        is_empty_block = bool(terminators) and not pipelines
        if has_dangling_connector or is_empty_block:
            self.reject(self.next_token() or connector)
        self._depth -= 1
        return tuple(pipelines)

    def _parse_pipeline(self, connector: str) -> Pipeline:
        is_negated = self.next_token() == "!"
        if is_negated:
            self._expect("!")
        commands = [self._parse_command()]
        while self.next_token() == "|":
            self._expect("|")
            self._skip_newlines()
            commands.append(self._parse_command())
        return Pipeline(connector, tuple(commands), is_negated)

    def _parse_command(self) -> Command:
        token = self.next_token()
        if token in ("(", "{"):
            return self._parse_group(token)
        if token == "if":
            return self._parse_if()
        if not token:
            self.reject("the end")
        is_keyword = token in _UNSUPPORTED_KEYWORDS or token in _CLOSING_KEYWORDS
        if is_keyword or _OPERATOR_RE.fullmatch(token):
            self.reject(token)
        return self._parse_simple_command()

    def _parse_group(self, opening: str) -> Group:
        is_subshell = opening == "("
        closing = ")" if is_subshell else "}"
        self._expect(opening)
        body = self.parse_script(closing)
        self._expect(closing)
        return Group(body, is_subshell, self._parse_redirections())

    def _parse_if(self) -> If:
        branches: list[tuple[Script, Script]] = []
        while (keyword := self.next_token()) in ("if", "elif"):
            self._expect(keyword)
            condition = self.parse_script("then")
            self._expect("then")
            body = self.parse_script("elif", "else", "fi")
            branches.append((condition, body))
        else_body: Script = ()
        if self.next_token() == "else":
            self._expect("else")
            else_body = self.parse_script("fi")
        self._expect("fi")
        return If(tuple(branches), else_body, self._parse_redirections())

    def _parse_simple_command(self) -> SimpleCommand:
        assignments: list[tuple[str, Word]] = []
        words: list[Word] = []
        redirections: list[Redirection] = []
        while token := self.next_token():
            is_inside_test = words[:1] == [TEST_START] and words[-1] != TEST_END
            if new_redirections := self._parse_redirection():
                if is_inside_test:
                    self.reject(new_redirections[0].operator)
                redirections += new_redirections
            elif _OPERATOR_RE.fullmatch(token):
                break
            elif not words and (assignment := self._consume_match(ASSIGNMENT_RE)):
                assignments.append((assignment["name"], self._parse_word()))
            else:
                words.append(self._parse_word())
        return SimpleCommand(tuple(assignments), tuple(words), tuple(redirections))

    def _parse_redirections(self) -> tuple[Redirection, ...]:
        redirections: list[Redirection] = []
        while self.next_token() and (new_redirections := self._parse_redirection()):
            redirections += new_redirections
        return tuple(redirections)

    def _parse_redirection(self) -> list[Redirection]:
        """Parse a redirection, if one follows. `&>FILE` becomes two: `>FILE 2>&1`."""
        match = self._consume_match(_REDIRECTION_RE)
        if match is None:
            return []
        self._skip_blanks()
        if match["both"]:
            return [
                Redirection(1, match["both"].removeprefix("&"), self._parse_target()),
                Redirection(2, ">&", (Text("1", is_quoted=True),)),
            ]

        operator = match["operator"]
        default_fd = 0 if operator.startswith("<") else 1
        fd = int(match["fd"] or default_fd)
        match operator:
            case "<<" | "<<-":
                body = self._parse_here_document(strip_tabs=operator == "<<-")
                return [Redirection(fd, "<<", body)]
            case "<<<":
                body = (*self._parse_target(), Text("\n", is_quoted=True))
                return [Redirection(fd, "<<", body)]
            case ">" | ">|":
                return [Redirection(fd, ">", self._parse_target())]
            case ">>" | "<" | ">&":
                return [Redirection(fd, operator, self._parse_target())]
            case _:
                return self.reject(operator)

    def _parse_target(self) -> Word:
        word = self._parse_word()
        if not word:
            self.reject(self.next_token() or "a redirection without a file")
        return word

    def _parse_here_document(self, *, strip_tabs: bool) -> Word:
        """Parse the delimiter, and return the lines between the current one and that delimiter.

        These lines are cut out of the text, so that parsing can continue on the current line.
        """
        delimiter_word = self._parse_target()
        delimiter = ""
        for part in delimiter_word:
            if not isinstance(part, Text):
                self.reject("<<")
            delimiter += part.value

        newline_index = self._text.find("\n", self._pos)
        body_start = len(self._text) if newline_index < 0 else newline_index + 1
        # If a quote continues on the next line, the document does not start there.
        rest_of_line = self._text[self._pos : body_start]
        has_open_quote = any(rest_of_line.count(quote) % 2 == 1 for quote in ("'", '"'))

        lines = self._text[body_start:].splitlines(keepends=True)
        if strip_tabs:
            lines = [line.lstrip("\t") for line in lines]
        stripped_lines = [line.rstrip("\n") for line in lines]
        if delimiter not in stripped_lines or has_open_quote:
            self.reject(f"<< {delimiter} without a line {delimiter}")
        delimiter_index = stripped_lines.index(delimiter)
        body = "".join(lines[:delimiter_index])
        self._text = self._text[:body_start] + "".join(lines[delimiter_index + 1 :])

        # Quoting the delimiter turns off expansions in the document.
        if any(part.is_quoted for part in delimiter_word):
            return (Text(body, is_quoted=True),)
        return _Parser(body, self._depth)._parse_double_quoted(closing="")

    def _parse_word(self) -> Word:
        parts: list[WordPart] = []
        while char := self._peek_char():
            if char == "'":
                parts.append(self._parse_single_quoted())
            elif char == '"':
                self._pos += 1
                parts += self._parse_double_quoted(closing='"')
            elif char == "\\":
                parts.append(self._parse_escape())
            elif char in "$`":
                parts.append(self._parse_expansion(is_quoted=False))
            elif unquoted := self._consume_match(_UNQUOTED_TEXT_RE):
                parts += self._convert_unquoted(unquoted[0], starts_word=not parts)
            else:
                break
        return tuple(parts)

    def _parse_single_quoted(self) -> Text:
        end = self._text.find("'", self._pos + 1)
        if end < 0:
            self.reject("a quote without an end")
        value = self._text[self._pos + 1 : end]
        self._pos = end + 1
        return Text(value, is_quoted=True)

    def _parse_escape(self) -> Text:
        """Parse a backslash and the next character. An escaped newline continues the line."""
        char = self._peek_char(1)
        self._pos += 2
        return Text("" if char == "\n" else char, is_quoted=True)

    def _convert_unquoted(self, text: str, *, starts_word: bool) -> list[Text]:
        """Expand a leading `~`, and reject the expansions that are not supported."""
        if is_glob(text) or _is_brace_expansion(text):
            self.reject(text)
        tilde = _TILDE_RE.match(text) if starts_word else None
        if tilde:
            return [Text(HOME, is_quoted=True), Text(text[tilde.end() :], is_quoted=False)]
        return [Text(text, is_quoted=False)]

    def _parse_double_quoted(self, closing: str) -> Word:
        """Parse up to the `closing` quote or, if that is empty, to the end of the text."""
        escapable = {"$", "`", "\\", "\n", *closing}
        # The empty part makes `""` expand to an empty argument, rather than to none.
        parts: list[WordPart] = [Text("", is_quoted=True)]
        while char := self._peek_char():
            if literal := self._consume_match(_QUOTED_TEXT_RE):
                parts.append(Text(literal[0], is_quoted=True))
            elif char == closing:
                self._pos += 1
                return tuple(parts)
            elif char in "$`":
                parts.append(self._parse_expansion(is_quoted=True))
            elif char == "\\" and self._peek_char(1) in escapable:
                parts.append(self._parse_escape())
            else:
                parts.append(Text(char, is_quoted=True))
                self._pos += 1
        if closing:
            self.reject("a quote without an end")
        return tuple(parts)

    def _parse_expansion(self, *, is_quoted: bool) -> WordPart:
        """Parse what follows a `$` or a backquote. A lone `$` is literal text."""
        lookahead = self._text[self._pos : self._pos + 3]
        if lookahead.startswith("`"):
            return CommandSubstitution(self._parse_backquoted(is_quoted=is_quoted), is_quoted)
        if lookahead.startswith("$(") and lookahead != "$((":
            self._pos += 2
            script = self.parse_script(")")
            self._expect(")")
            return CommandSubstitution(script, is_quoted)
        if match := self._consume_match(_VARIABLE_RE):
            return Variable(
                match["name"] or match["braced_name"],
                is_quoted,
                default=match["default"],
                default_if_empty=match["operator"] == ":-",
            )

        next_char = self._peek_char(1)
        is_unsupported_expansion = next_char != "" and next_char in "({@*$!-"
        is_dollar_quote = not is_quoted and next_char in ("'", '"')
        if is_unsupported_expansion or is_dollar_quote:
            self.reject(lookahead)
        self._pos += 1
        return Text("$", is_quoted=True)

    def _parse_backquoted(self, *, is_quoted: bool) -> Script:
        match = self._consume_match(_BACKQUOTED_RE)
        if match is None:
            self.reject("a ` without an end")
        # Remove one level of backslashes. Inside double quotes, they also escape `"`.
        escape_pattern = r'\\([`$\\"])' if is_quoted else r"\\([`$\\])"
        return parse(re.sub(escape_pattern, r"\1", match[1]), self._depth)
