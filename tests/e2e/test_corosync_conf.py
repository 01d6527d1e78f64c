"""Tests that compare our handling of corosync.conf with Corosync's own check.

We must be able to parse every file that Corosync accepts, and explain every rejection.
"""

import re
import shutil
import subprocess
from random import Random

import pytest

from tests.support.rights import needs_own_network
from thirdvote.node_setup.conf.corosync_conf import ConfigDocument
from thirdvote.node_setup.nodes.running_cluster import CONF_TEST_COMMAND, parse_conf_error

PROGRAMS = ("corosync", "ip", "mount", "unshare")
missing = [program for program in PROGRAMS if shutil.which(program) is None]

pytestmark = [
    pytest.mark.slow,
    needs_own_network,
    pytest.mark.skipif(bool(missing), reason=f"not installed: {', '.join(missing)}"),
]

GENERATED_COUNT = 300

# Checks each file as a node with the address 10.91.0.1 would, and saves the output and the exit
# status next to it.
CHECK_SCRIPT = """\
ip link set lo up; ip addr add 10.91.0.1/24 dev lo; mount --bind "$1" /etc/corosync; cd "$1"
for file in *.conf; do sh -c "$2" sh "$1/$file" > "$file.output"; echo $? > "$file.status"; done
"""

BASE = """\
totem {
  version: 2
  cluster_name: office
  token: 1000
}
nodelist {
  node {
    name: n1
    nodeid: 1
    ring0_addr: 10.91.0.1
  }
  node {
    name: n2
    nodeid: 2
    ring0_addr: 10.91.0.2
  }
}
quorum {
  provider: corosync_votequorum
  two_node: 1
}
system {
  sched_rr: no
}
"""

# Valid and invalid lines to insert into `BASE`, separated by "|" or a newline.
EXTRA_LINES = """\
transport: udpu|transport: tcp|version: 02|version: 1|token: 20|token: 0|token: 1 s|token: +900
token:|consensus: 10|join: 5000|hold: 5
crypto_cipher: aes256|crypto_cipher: 3des|crypto_hash: sha256|secauth: on|ip_version: ipv4
ip_version: 4|link_mode: rr|link_mode: fast
config_version: -1|config_version: x|config_version: 18446744073709551616|token_warning: 101
knet_compression_model: gzip|threads: many
expected_votes: 1|expected_votes: 2 # two|two_node:1|two_node :0|two_node: 256|wait_for_all: yes
quorum_votes: 2|quorum_votes: -1
nodeid: 3|nodeid: 0|nodeid: 1|nodeid: 70000|nodeid: x|datacenterid: east|ring1_addr: 10.92.0.1
ring0_addr: fd00::1|ring0_addr: 10.91.0.7 # spare|merge: 5
sched_rr: maybe|sched_rr: yes|move_to_root_cgroup: x|# comment|#comment {|no statement|foo bar: 1
a: 1|key: value: more|:|::|x {|} # end|}}
totem.version: 1|quorum.two_node: 1|device.votes: 1|exec_ping: /bin/sh -c "{ ping; }"
name: M\u00fcller|\u043a\u043b\u044e\u0447: 1\
""".replace("\n", "|").split("|")

HANDWRITTEN_FILES = {
    "byte-order mark": b"\xef\xbb\xbf" + BASE.encode(),
    "byte-order mark before a comment": b"\xef\xbb\xbf# nodes\n" + BASE.encode(),
    "utf-16": BASE.encode("utf-16"),
    "windows line ends": BASE.replace("\n", "\r\n").encode(),
    "two carriage returns": BASE.replace("two_node: 1\n", "two_node: 1\r\r\n").encode(),
    "tabs": BASE.replace("  ", "\t").replace(": ", ":\t").encode(),
    "no last line end": BASE.strip().encode(),
    "tail of nul bytes": BASE.encode() + bytes(600),
    "nul in a line": BASE.encode().replace(b"office", b"off\0ice"),
    "braces that are not closed": BASE.encode()[:-2],
    "one brace too many": BASE.encode() + b"}\n",
    "brace on its own line": BASE.replace("quorum {", "quorum\n{").encode(),
    "all in one line": b"totem { version: 2 }\n" + BASE.encode(),
    "colon before the brace": BASE.replace("quorum {", "quorum: {").encode(),
    "sections twice": (BASE + "totem {\n  token: 500\n}\nquorum {\n  two_node: 0\n}\n").encode(),
    "list of nodes twice": (
        BASE + BASE[BASE.index("nodelist") : BASE.index("quorum")].replace("n1", "n3")
    ).encode(),
    "section at the wrong place": BASE.replace(
        "quorum {\n", "quorum {\n  totem {\n    version: x\n  }\n"
    ).encode(),
    "udpu without nodeid": re.sub(r" +nodeid: .\n", "", BASE)
    .replace("token: 1000", "transport: udpu")
    .encode(),
    "knet without nodeid": re.sub(r" +nodeid: .\n", "", BASE).encode(),
    **{
        f"comment of {length}": f"#{'x' * (length - 1)}\n{BASE}".encode()
        for length in (509, 510, 511, 512, 1100)
    },
    **{f"last line of {length}": f"{BASE}#{'x' * (length - 1)}".encode() for length in (510, 511)},
    **{
        f"value of {length}": BASE.replace("office", "o" * length).encode()
        for length in (490, 494, 495, 496)
    },
    **{
        f"{depth} deep": BASE.encode() + b"a {\n" * depth + b"}\n" * depth
        for depth in (20, 127, 128)
    },
    "address with zeros in front": BASE.replace("10.91.0.2", "10.91.0.002").encode(),
    "link that no node has": BASE.replace(
        "nodelist {",
        "totem {\n  interface {\n    linknumber: 1\n    ringnumber: 1\n  }\n}\nnodelist {",
    ).encode(),
    "no-break space": BASE.replace("  name", "\u00a0 name").encode(),
    "empty": b"",
}


def generate_config(seed):
    """Return `BASE` with one or two inserted lines or changed line endings."""
    rng = Random(seed)
    lines = BASE.splitlines()
    for _ in range(rng.choice((1, 1, 2))):
        index = rng.randrange(len(lines))
        match rng.randrange(5):
            case 0 | 1 | 2:
                lines.insert(index, f"  {rng.choice(EXTRA_LINES)}")
            case 3:
                lines[index] += rng.choice((" ", "\t", "\r", " # x", "#", " {", " }", ":", "  \r"))
            case _:
                lines.insert(index, rng.choice(lines))
    return "\n".join([*lines, ""]).encode()


def test_every_file_is_parsed_or_rejected_with_a_reason(tmp_path):
    files = HANDWRITTEN_FILES | {
        f"generated {seed}": generate_config(seed) for seed in range(GENERATED_COUNT)
    }
    for number, data in enumerate(files.values()):
        (tmp_path / f"{number}.conf").write_bytes(data)
    (tmp_path / "authkey").write_bytes(bytes(range(256)))
    _shell, _option, check_command, *_ = CONF_TEST_COMMAND
    command = ["unshare", "--mount", "--net"]
    command += ["sh", "-c", CHECK_SCRIPT, "sh", tmp_path, check_command]

    subprocess.run(command, check=True, stdin=subprocess.DEVNULL)

    accepted = []
    for number, (name, data) in enumerate(files.items()):
        output = (tmp_path / f"{number}.conf.output").read_text(errors="replace")
        if "Assertion" in output:
            # Corosync crashes on this value, so `build_cluster` has its own check for it.
            assert "config_version: x" in data.decode()
            continue
        is_accepted = (tmp_path / f"{number}.conf.status").read_text() == "0\n"
        assert bool(parse_conf_error(output)) != is_accepted, f"{name}: {output}"
        if is_accepted:
            accepted.append(name)
            assert ConfigDocument(data.decode("utf-8", "surrogateescape")).node_positions(), name

    # The sample has enough accepted files and enough rejected ones.
    assert GENERATED_COUNT / 5 < len(accepted) < GENERATED_COUNT
