"""Tests for wrapping prose to the width of a terminal."""

import pytest

from thirdvote.core.portable.wrapping import Verbatim, fill, fill_comment, wrap


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("", [""]),
        ("exactly 10", ["exactly 10"]),
        ("exactly one", ["exactly", "> one"]),
        ("  ! a  b cccc ", ["  ! a  b", "> cccc"]),
        ("aaaaaaaaa bbbb cccc", ["aaaaaaaaa", "> bbbb", "> cccc"]),
        ("https://a-long/url b", ["https://a-long/url", "> b"]),
        ("run `ls -l /etc`. Go", ["run", "> `ls -l /etc`.", "> Go"]),
        ("a `lone backquote", ["a `lone", "> backquote"]),
    ],
)
def test_lines_break_only_between_words_and_commands(text, lines):
    assert wrap(text, 10, indent="> ") == lines


@pytest.mark.parametrize(
    ("before", "command", "after"),
    [
        ("see why: ", "corosync-quorumtool -s", ""),
        ("see why: ", "pvesh get /cluster/resources", ""),
        ("try it: ", "sh -c 'test -d a && cat b'", ""),
        ("try it: ", "ssh root@pve2 'sh -c '\"'\"'cat a; cat b'\"'\"''", ""),
        ("on pve1: ", "systemctl restart a; journalctl -u a", ""),
        ("on pve1: ", "journalctl -u corosync", " says why"),
        ("run ", "thirdvote enroll open --cluster 'a, on b' --replace", " on the arbitrator"),
        ("run: ", "docker exec -it thirdvote thirdvote ca renew.", " Then wait"),
        ("make a copy: ", "openssl pkey -in a.key -out a.pem", ""),
        ("convert it: ", "openssl pkcs12 -nodes -in a.pfx -out a.pem", ""),
        ("convert it: ", "openssl x509 -inform der -in a.der -out a.pem", ""),
        ("end it if it hangs: ", "fuser -v /data/pki", ""),
        ("run: ", "kubectl exec -it pod -- thirdvote status", ""),
        ("run: ", "chown -R coroqnetd: /etc/corosync;", " then wait"),
        ("thirdvote 0.8.0 and corosync-qdevice run ", "(apt-get install a)", " now"),
    ],
)
def test_command_without_backquotes_stays_whole(before, command, after):
    assert wrap(before + command + after, 1) == [*before.split(), command, *after.split()]


@pytest.mark.parametrize(
    ("start", "indent"), [("hint: ", 2), ("  - ", 4), ("  1. ", 5), ("ab  cd  ", 8)]
)
def test_later_lines_hang_below_the_text(start, indent):
    assert (
        fill(f"{start}{'a' * 20} {'b' * 20}", 40) == f"{start}{'a' * 20}\n{' ' * indent}{'b' * 20}"
    )


def test_styles_take_no_columns():
    text = "\x1b[1;31mexactly\x1b[0m 10"
    assert fill(text, 10) == text


def test_verbatim_line_and_unknown_width_are_not_wrapped():
    assert fill(Verbatim("a b c"), 1) == fill("a b c", 0) == "a b c"


def test_wrapped_comment_is_still_a_comment():
    command = "do  some-program --with --several --long --options"
    assert fill_comment(command, 30) == command
    assert fill_comment(f"{command}  # {'a' * 20} {'b' * 20}", 30).splitlines() == [
        command,
        f"    # {'a' * 20}",
        f"    # {'b' * 20}",
    ]
