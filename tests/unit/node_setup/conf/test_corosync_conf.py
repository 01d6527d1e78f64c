"""Tests that corosync.conf is parsed as Corosync parses it.

`tests/e2e/test_corosync_conf.py` uses the real Corosync.
"""

import pytest

from thirdvote.node_setup.conf.corosync_conf import ConfError, ConfigDocument, parse_cmap
from thirdvote.node_setup.nodes.running_cluster import parse_conf_error

DEBIAN = """\
# Please read the corosync.conf.5 manual page
totem {
\tversion: 2

\t# DLM needs a name.
\tcluster_name: debian
\tcrypto_cipher: none
}

quorum {
\t# see also votequorum.5
\tprovider: corosync_votequorum
}
# the end
"""


def test_values_are_found_by_path():
    document = ConfigDocument(DEBIAN)
    assert document.value("totem.cluster_name") == "debian"
    assert document.value("totem.nothing") is None
    assert document.value("nothing.at_all") is None


def test_nodes_and_links_are_numbered():
    text = (
        "nodelist {\nnode {\nnodeid: 4\n}\nnode {\nnodeid: 7\n}\n}\ntotem {\ninterface {\n"
        "mcastport: 5405\nlinknumber: 1\n}\n}\n"
    )
    assert ConfigDocument(text).keys == {
        "nodelist.node.0.nodeid": 4,
        "nodelist.node.1.nodeid": 7,
        "totem.interface.0.mcastport": "5405",
        "totem.interface.0.linknumber": "1",
    }


@pytest.mark.parametrize(
    ("text", "keys"),
    [
        pytest.param("totem{\r\n\t version :\t2 \r\n \t}\r\n", {"totem.version": "2"}, id="blanks"),
        pytest.param("quorum: {\ntwo_node: 1\n}", {"quorum.two_node": 1}, id="colon before brace"),
        pytest.param(
            "quorum {\nprovider: x\n}\nquorum {\ntwo_node: 1\n}\n",
            {"quorum.provider": "x", "quorum.two_node": 1},
            id="two sections",
        ),
        pytest.param("totem {\ntoken: 1\ntoken: 2\n}\n", {"totem.token": 2}, id="two values"),
        pytest.param(
            "totem {\nkeyfile: a:b # c\n}\n", {"totem.keyfile": "a:b # c"}, id="colon and # in text"
        ),
        pytest.param("totem {\ntoken: +0100\n}\n", {"totem.token": 100}, id="sign and zeros"),
        pytest.param(
            "quorum.device {\nvotes: 1\n}\n", {"quorum.device.votes": 1}, id="dotted section"
        ),
        pytest.param("totem {\n}\n\0\0\0", {}, id="tail of NUL bytes"),
    ],
)
def test_unusual_syntax_is_parsed_like_corosync(text, keys):
    assert ConfigDocument(text).keys == keys


@pytest.mark.parametrize(
    ("text", "line", "message"),
    [
        ("totem {\n", 1, "never closed"),
        ("totem {\n}\n}\n", 3, "neither the start or end"),
        ("totem {\n  token\n}\n", 2, "neither the start or end"),
    ],
)
def test_syntax_error_names_the_line(text, line, message):
    with pytest.raises(ConfError, match=rf"line {line}: .*{message}") as raised:
        ConfigDocument(text)
    assert raised.value.hint


def test_line_ends_of_only_cr_are_named():
    with pytest.raises(ConfError, match="end with CR instead of LF"):
        ConfigDocument("totem {\rcluster_name: office\r}\r")


def test_running_corosync_cmap_is_parsed():
    running = parse_cmap(
        "quorum.two_node (u8) = 1\ntotem.cluster_name (str) = my office\nstats.knet.x (flt) = 1.5\n"
    )
    assert running.keys == {"quorum.two_node": 1, "totem.cluster_name": "my office"}


@pytest.mark.parametrize(
    "output",
    [
        "Dec 24 05:55:35.688 notice  [MAIN  ] Corosync Cluster Engine exiting normally",
        "sh: corosync: not found",
    ],
    ids=["normal exit", "not installed"],
)
def test_output_without_conf_error_gives_no_reason(output):
    assert parse_conf_error(output) == ""


@pytest.mark.parametrize(
    ("output", "reason"),
    [
        (
            (
                'parser error: /dev/stdin:4: Value of key "totem.token" is expected to be integer, '
                'but "1 s" was given'
            ),
            ', line 4: Value of key "totem.token" is expected to be integer, but "1 s" was given',
        ),
        (
            "parse error in config: unknown syslog facility specified.",
            ": unknown syslog facility specified",
        ),
        (
            "Dec 24 05:56:06.380 warning [MAIN  ] Please migrate config file to nodelist.\n"
            "Dec 24 05:56:06.380 error   [MAIN  ] parse error in config: "
            "The token timeout (20 ms) may not be less than (30 ms).\n"
            "Dec 24 05:56:06.380 error   [MAIN  ] Corosync Cluster Engine exiting with status 8 "
            "at main.c:1445.",
            ": The token timeout (20 ms) may not be less than (30 ms)",
        ),
    ],
    ids=["with line number", "without line number", "among log lines"],
)
def test_reason_is_extracted_from_corosync_output(output, reason):
    assert parse_conf_error(output) == (f"Corosync does not start with corosync.conf{reason}")
