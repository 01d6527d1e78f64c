"""Fuzz the parsers for corosync.conf, join URLs and requests on the stock tool's socket.

The first byte of an input selects the parser. The invariants are:

- A text is either parsed or rejected with a readable error.
- An edit of corosync.conf changes only the key that it names.
- Whatever thirdvote writes parses back to the same value.
"""

from tests.stress.fuzz.engine import Target
from tests.stress.fuzz.error_checks import check_error
from tests.stress.fuzz.mutate import dictionary_mutator
from tests.support.samples.corosync_confs import ALL_CONFS
from thirdvote.core.portable import join_url
from thirdvote.core.protocol.stock_text import format_unknown_command, parse_request, split_words
from thirdvote.errors import UserError
from thirdvote.node_setup.conf import cluster, conf_edit
from thirdvote.node_setup.conf.conf_edit import remove_value, set_value
from thirdvote.node_setup.conf.corosync_conf import ConfError, ConfigDocument
from thirdvote.types import ClusterName, escape_cluster_name

CONF, URL, REQUEST = range(3)


def run(data):
    """Check one input with the parser that its first byte selects."""
    kind, payload = (data[0] % 3, data[1:]) if data else (CONF, b"")
    if kind == CONF:
        _check_conf(payload.decode("utf-8", "surrogateescape"))
    elif kind == URL:
        _check_url(payload.decode("utf-8", "replace"))
    else:
        _check_request(payload)


def _check_conf(text):
    try:
        document = ConfigDocument(text)
    except ConfError as error:
        check_error(error)
        return
    assert "".join(document.lines) == text
    for path in ("quorum.device.model", "fuzz.value"):
        try:
            changed = set_value(text, path, "net")
        except ConfError:
            continue  # The edit would make a line or a name too long.
        after = dict(ConfigDocument(changed).keys)
        assert after.pop(path) == "net"
        assert after == {key: value for key, value in document.keys.items() if key != path}, (
            "an edit has changed something else"
        )
        assert ConfigDocument(remove_value(changed, path)).value(path) is None
    _check_device(text)


def _check_device(text):
    """Assert that a quorum device can be removed again wherever it can be added."""
    try:
        config = cluster.parse_cluster(text)
        with_device = conf_edit.with_device(text, "192.0.2.20", cluster.choose_device(config, True))
    except UserError:
        return
    assert cluster.parse_cluster(with_device).device is not None
    assert cluster.parse_cluster(conf_edit.without_device(with_device)).device is None


def _check_url(text):
    try:
        url = join_url.parse(text)
    except UserError as error:
        check_error(error)
        return
    assert join_url.parse(url.text) == url
    # The parser ignores whitespace, which mail programs insert.
    assert url.token.text in "".join(text.split())


def _check_request(line):
    request = parse_request(line)
    assert request.command == request.command.lower()
    assert format_unknown_command(request.raw_command).rstrip("\n").isprintable()
    words = split_words(line)
    assert sum(map(len, words)) <= len(line)
    escaped = b" ".join(
        b'"' + word.replace(b"\\", b"\\\\").replace(b'"', b'\\"') + b'"' for word in words
    )
    assert split_words(escaped) == words, "a word in quotes is another one"
    assert escape_cluster_name(ClusterName(line)).isprintable()


TOKEN = join_url.Token(bytes(8), bytes(16), bytes(32))
HOSTS = ("192.0.2.20", "arbitrator.example.org", "2001:db8::1", "fe80::1%eth0")
LINES = (
    b"status verbose",
    b'list verbose cluster "my \\"cluster\\""',
    b"list cluster a\\ b",
    b"shutdown",
    b'"" status',
    b"nothing",
)
# fmt: off
WORDS = (
    b"totem {\n", b"quorum {\n", b"device {\n", b"net {\n", b"nodelist {\n", b"node {\n", b"}\n",
    b"{", b"}", b":", b"#", b"\n", b"\r\n", b"\t",
    b"model: net\n", b"config_version: 1\n", b"two_node: 1\n", b"nodeid: 1\n", b"votes: 1\n",
    b"quorum_votes: 2\n", b"provider: x\n",
    b"cluster_name: \xff\n", b"\xa0", b"\xc2\xa0", b"\xed\xb2\xa0", b"\0", b"a" * 500,
    b"s {\n" * 17,
    b"https://", b"[", b"]", b"/", b"%", b"-", b"_", b"=", b":65535", TOKEN.text.encode(),
    b'"', b"\\", b" ", b"cluster", b"verbose", b"list", b"status",
)
# fmt: on


def seeds():
    """Return sample texts for each parser."""
    confs = [text.encode() for text in ALL_CONFS.values()]
    urls = [join_url.JoinUrl(host, 5481, TOKEN).text.encode() for host in HOSTS]
    urls.append(urls[0][:-10] + b"\t" + urls[0][-10:])
    return [
        bytes((kind,)) + data
        for kind, texts in ((CONF, confs), (URL, urls), (REQUEST, LINES))
        for data in texts
    ]


def mutator(rng, data, others):
    """Mutate an input but not its kind, splicing only with inputs of the same kind."""
    same_kind = [other[1:] for other in others if other[:1] == data[:1]]
    return data[:1] + _mutate_text(rng, data[1:], same_kind or [data])


_mutate_text = dictionary_mutator(WORDS)

TARGET = Target(run, seeds, mutator)
