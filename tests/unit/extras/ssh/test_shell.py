"""Tests for scripts sent over SSH: each behaves as in a real shell, or does nothing."""

import re
import shlex
import shutil
import socket
from random import Random

import pytest

from tests.support.hypothesis_examples import scale_examples
from tests.support.samples.ssh_copy_id import OPENSSH_9_2, OPENSSH_10
from tests.support.shell import (
    create_fake_login,
    generate_script,
    run_in_interpreter,
    run_in_real_shell,
    run_script,
)
from thirdvote.enrolment.ssh_windows import parse_fingerprints
from thirdvote.extras.ssh.files import AUTHORIZED_KEYS, CA_PATH, MAX_FILE_BYTES, NSSDB
from thirdvote.extras.ssh.shell_interpreter import (
    EXIT_NOT_FOUND,
    MAX_COMMANDS,
    MAX_OUTPUT_BYTES,
    CommandOutput,
)
from thirdvote.extras.ssh.shell_parser import MAX_SCRIPT_CHARS

# The commands that ssh-copy-id sends in these OpenSSH versions, after shell expansion.
OPENSSH_8_4 = (
    "exec sh -c 'cd ; umask 077 ; mkdir -p .ssh && "
    "{ [ -z `tail -1c .ssh/authorized_keys 2>/dev/null` ] || echo >> "
    ".ssh/authorized_keys || exit 1 ; } && cat >> .ssh/authorized_keys || exit 1 ; "
    "if type restorecon >/dev/null 2>&1 ; then "
    "restorecon -F .ssh .ssh/authorized_keys ; fi'"
)

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ8mqnmVTMxYYDXMLFFSTGyyKTCTDJ2mBbC0yVrqaFRD root@node1"
OTHER_KEY = KEY.replace("J8mq", "J9mq").replace("node1", "node2")
CRQ = "/tmp/qdevice-net-node.crq"


@pytest.mark.parametrize(
    "script",
    [
        "echo one >/dev/null && echo two",
        "cat missing 2>/dev/null || echo none",
        "{ echo out; cat missing; } 2>&1 >/dev/null | grep -c .",
        "echo a >f; echo b >>f; cat f f",
        "cat >f && cat <f",
        "tee f g >/dev/null; cat g",
        "echo one &>f; cat f",
        "cat <<EOF\nhome ${x:-none} \nEOF",
        "cat <<'EOF' >f && cat f\nas it is: $HOME `id`\nEOF",
        "cat <<-EOF\n\tno tabs\n\tEOF",
        "bash -c 'echo \"$1 and $0\"' zero one",
        "if [ -f f ]; then echo there; elif test -d f; then echo folder; else echo gone; fi",
        "[[ -n $none ]] && echo set || echo 'not set'",
        "set -e; false || true; mkdir d; cat missing; echo never",
        "x='a  b'; echo $x \"$x\" '$x' \\$x",
        "echo one | { cat; echo two; } | tail -n 1",
        "mkdir -p d/e/f && touch d/e/f/g && rm -r d && ls",
        "echo \"$(echo 'a b'; exit 3)\" $?",
        "! true; echo $?; ( exit 4 ); echo $?",
        "# a comment\necho a#b # another\n",
        "printf '%s=%s\\n' a b c",
        (
            "set -e; (false; echo on) || true; if (false; true); then echo tested; fi; (false; "
            "echo never) | cat; (false; echo never)"
        ),
        "x='a  b'; export y=$x; sh -c 'echo \"$y\"'",
        "rm; echo $?; rm -f; echo $?; mkdir; echo $?; touch; echo $?",
        "touch f; rm f/; echo $?; cat f/; echo $?; echo x >g/; echo $?; ls",
        "f='x y'; echo a >$f; echo $?; echo a >\"$f\"; ls",
        (
            "command -v cd echo; command -v sh bash >/dev/null && type sh cd >/dev/null && "
            "which sh >/dev/null; echo $? $0 $#"
        ),
        (
            "sh -c 'echo $0 $#'; bash -c 'echo $0 $# $1' a b; echo 'echo $0 $# $1' >f; sh f x; "
            "cat f | bash; cat f | sh -s y; sh ./f"
        ),
        "x='a[0'; echo $x; x='*'; echo \"$x\"; y=$x; [ \"$y\" = '*' ] && echo same",
        "PATH=$PATH:/opt/bin; PATH=/usr/bin:/bin echo found",
    ],
)
def test_scripts_behave_as_in_bash(script, tmp_path):
    expected = run_in_real_shell("bash", script, tmp_path / "real", b"sent\n")
    assert run_in_interpreter(script, b"sent\n") == expected


@pytest.mark.skipif(shutil.which("dash") is None, reason="needs dash")
def test_commands_are_traced_as_in_dash(tmp_path):
    script = (
        "{ set -ex; x='a b'; y=1 z=2 true; echo \"$x\" `echo in` >f; set +x; echo end; "
        "sh -xc 'echo $0'; } 2>&1"
    )
    assert run_in_interpreter(script) == run_in_real_shell("dash", script, tmp_path / "real")


def test_random_scripts_behave_as_in_bash(tmp_path):
    stdin = b"given\nlines\n"
    for seed in range(scale_examples(150)):
        script = generate_script(Random(seed))

        actual = run_in_interpreter(script, stdin)
        expected = run_in_real_shell("bash", script, tmp_path / str(seed), stdin)

        assert actual == expected, f"seed {seed}: {script}"


@pytest.mark.parametrize(
    "script",
    [
        OPENSSH_8_4,
        OPENSSH_9_2,
        OPENSSH_10,
        "umask 077; test -d .ssh || mkdir .ssh ; cat >> .ssh/authorized_keys",
        "mkdir -p ~/.ssh && cat >> ~/.ssh/authorized_keys",
        "cat >>/root/.ssh/authorized_keys",
        "cat > .ssh/authorized_keys && chmod 600 ~/.ssh/authorized_keys",
        (
            "install -d -m 700 /root/.ssh && touch ~/.ssh/authorized_keys && "
            "tee -a ~/.ssh/authorized_keys >/dev/null"
        ),
    ],
)
def test_common_scripts_add_public_keys(script):
    login = create_fake_login()

    result = run_script(script, login, f"{KEY}\n".encode())
    assert result.status == 0
    assert login.endpoint.keys == parse_fingerprints(KEY)

    result = run_script(OPENSSH_10, login, f"{OTHER_KEY}\n".encode())
    assert result.status == 0
    assert login.endpoint.keys == parse_fingerprints(f"{KEY}\n{OTHER_KEY}")


CRMSH_ADD_KEY_SCRIPT = """\
if ! grep -F '{key}' ~root/.ssh/authorized_keys > /dev/null; then
    if [ -s ~root/.ssh/authorized_keys ]; then
        sed -i '$a {key}' ~root/.ssh/authorized_keys
    else
        mkdir -p ~root/.ssh
        chown root: ~root/.ssh
        chmod 0700 ~root/.ssh
        echo '{key}' > ~root/.ssh/authorized_keys
        chmod 0600 ~root/.ssh/authorized_keys
    fi
fi"""


def test_crmsh_adds_keys_of_other_nodes():
    login = create_fake_login()
    for key in (KEY, OTHER_KEY, OTHER_KEY):
        script = CRMSH_ADD_KEY_SCRIPT.format(key=key)
        result = run_script("/bin/bash", login, script.encode())
        assert result.status == 0
    assert login.endpoint.keys == parse_fingerprints(f"{KEY}\n{OTHER_KEY}")
    assert login.file_system.read(AUTHORIZED_KEYS).decode() == f"{KEY}\n{OTHER_KEY}\n"


def test_setup_script_gets_its_certificate():
    """These are the steps of a typical setup script."""
    login = create_fake_login()
    install = "command -v corosync-qnetd-certutil >/dev/null || apt-get install -y corosync-qnetd"
    sign = f"corosync-qnetd-certutil -s -c {CRQ} -n web"
    assert run_script(install, login).status == 0
    assert run_script(f"cat > {CRQ}", login, b"\x30\x82request").status == 0

    result = run_script(f"{sign} >/dev/null && cat {NSSDB}/cluster-web.crt; rm -f {CRQ}", login)
    assert result.status == 0
    assert result.stdout == b"signed \x30\x82request"
    assert not login.file_system.is_file(CRQ)

    result = run_script(f"{sign} 2>&1 | grep -q 'open certificate file' && echo missing", login)
    assert result.stdout == b"missing\n"
    assert run_script("corosync-qnetd-certutil -i || true", login).status == 0


@pytest.mark.parametrize(
    ("script", "stdout"),
    [
        ("command -v corosync-qnetd-certutil", b"/usr/bin/corosync-qnetd-certutil\n"),
        ("which corosync-qnetd", b"/usr/bin/corosync-qnetd\n"),
        ("test -x /usr/bin/corosync-qnetd-certutil && echo there", b"there\n"),
        ("command -v pveversion || echo none", b"none\n"),
        ("id && uname -a | grep -c Linux", b"uid=0(root) gid=0(root) groups=0(root)\n1\n"),
        ("date +%s | grep -c ^1 && date >/dev/null", b"1\n"),
        ("hostname", f"{socket.gethostname()}\n".encode()),
        (
            (
                "command -v apt-get && apt-get update -qq && "
                "apt-get install -y corosync-qnetd | grep -c newest"
            ),
            b"/usr/bin/apt-get\n1\n",
        ),
        ("sudo -n systemctl is-active --quiet corosync-qnetd && echo runs", b"runs\n"),
        (
            (
                "dpkg-query -W -f='${Status}' corosync-qnetd 2>/dev/null | grep -q 'install ok "
                "installed' && echo installed"
            ),
            b"installed\n",
        ),
        ("dpkg -l corosync-qnetd | grep -q '^ii' && echo installed", b"installed\n"),
        (
            (
                "dpkg-query -W -f='${db:Status-Abbrev}' corosync-qnetd | grep -q '^ii' && "
                "echo installed"
            ),
            b"installed\n",
        ),
        (
            "dpkg-query -W -f '${Package;-16}|${Status;7}|${Nothing}|\\n' corosync-qnetd",
            b"corosync-qnetd  |install||\n",
        ),
        ("dpkg-query -W corosync-qnetd | grep -q corosync && echo there", b"there\n"),
        (f"test -f {NSSDB}/cert9.db || corosync-qnetd-certutil -i", b""),
        (f"[[ -f {CA_PATH} ]] && sudo cat {CA_PATH}", b"the authority"),
        (
            (
                "bash -c 'set -euo pipefail; systemctl enable --now corosync-qnetd >/dev/null 2>&"
                "1; echo ok'"
            ),
            b"ok\n",
        ),
    ],
)
def test_probes_for_installed_qnetd_succeed(script, stdout):
    result = run_script(script)
    assert result.status == 0
    assert result.stdout == stdout
    assert result.stderr == ""


def test_provisioning_script_adds_key_once():
    """The script installs nothing, because everything is already present."""
    login = create_fake_login()
    script = f"""
        set -Eeuo pipefail
        export DEBIAN_FRONTEND=noninteractive
        if command -v pveversion >/dev/null 2>&1 || dpkg-query -W -f='${{Status}}' \
proxmox-ve 2>/dev/null | grep -q 'ok installed'; then
            printf 'this is a node\\n' >&2
            exit 1
        fi
        command -v corosync-qnetd >/dev/null || {{ apt-get update -qq && \
apt-get install -y corosync-qnetd; }}
        systemctl enable --now corosync-qnetd >/dev/null 2>&1
        install -d -m 700 /root/.ssh
        touch /root/.ssh/authorized_keys && chmod 600 /root/.ssh/authorized_keys
        grep -qxF '{KEY}' /root/.ssh/authorized_keys || \
printf '%s\\n' '{KEY}' >> /root/.ssh/authorized_keys
    """
    for _ in range(2):
        result = run_script("bash -s", login, script.encode())
        assert result.status == 0
        assert result.stdout == b""
        assert result.stderr == ""
    assert login.endpoint.keys == parse_fingerprints(KEY)
    assert login.file_system.read(AUTHORIZED_KEYS).decode() == f"{KEY}\n"


def test_script_on_stdin_gets_arguments():
    result = run_script("bash -s -- web 'a b'", given=b'set -eu\necho "$1" "$2"\n')

    assert result.stdout == b"web a b\n"


def test_script_on_stdin_cannot_read_stdin():
    result = run_script("bash", given=b"cat\n")

    assert "which has the script" in result.stderr


@pytest.mark.parametrize(
    "unsupported",
    [
        "sh -c --",
        "frobnicate", "apt-get install -y nginx", "apt-get purge corosync-qnetd",
        "cat a | openssl x509", "for x in a b; do echo $x; done", "while true; do :; done",
        "sleep 1 &", "f() { true; }", "rm /tmp/*", "echo $((1 + 1))", "echo ${x%y}", "cat < <(ls)",
        "systemctl restart corosync-qnetd", "rm -i a", "mkdir a && &&", "echo 'a", "echo \"a",
        "(true", "if true; then", "ls -R", "cat 3>a", "trap true EXIT", "[[ a =~ b ]]",
        "cat <<EOF\nno end", "set -v", "corosync-qnetd", "/tmp/ls", "eval ls", "echo ${a}${",
        "echo -e a", "exec", "`reboot`", "true\r", "\x0c", "true \u2028a; \u2028",
        "x='/tmp/*'; rm $x", "ls $(echo 'a?')", "x='a*'; [[ ab = $x ]]", "[[ a < b ]]",
        "[[ a > b ]]", "IFS=:", "IFS=, true", "export IFS=:", "HOME=/tmp", "PATH=/opt/bin",
        "export",
    ],
)  # fmt: skip
def test_script_with_unsupported_part_does_nothing(unsupported):
    login = create_login_with_request()
    side_effects = f"echo before; mkdir /tmp/before; corosync-qnetd-certutil -s -c {CRQ} -n web"

    result = run_script(f"{side_effects}; {unsupported}", login)

    assert result.status == EXIT_NOT_FOUND
    assert result.stdout == b""
    assert "\nhint: " in result.stderr
    assert login.endpoint.signed == []
    assert not login.file_system.is_directory("/tmp/before")


def test_unreached_unsupported_command_is_allowed():
    result = run_script("true || frobnicate; if false; then frobnicate; fi; echo on")

    assert result.stdout == b"on\n"


def test_invalid_public_key_is_rejected():
    login = create_fake_login()
    result = run_script("cat >> ~/.ssh/authorized_keys", login, b"not a key\n")
    assert result.status == EXIT_NOT_FOUND
    assert "this is not a public key" in result.stderr
    assert login.endpoint.keys == []
    assert login.file_system.read(AUTHORIZED_KEYS) == b""


@pytest.mark.parametrize(
    "script",
    [
        pytest.param("a" * (MAX_SCRIPT_CHARS + 1), id="script size"),
        pytest.param("true;" * (MAX_COMMANDS + 1), id="command count"),
        pytest.param("$(" * 1_000, id="nested substitutions"),
        pytest.param("(" * 1_000 + "true" + ")" * 1_000, id="nested subshells"),
        pytest.param(f"cat {'/tmp/a ' * 17}", id="output size"),
        pytest.param(
            "x=aaaaaaaaaaaaaaaa;" + "x=$x$x$x$x$x$x$x$x;" * 20 + "echo $x", id="variable size"
        ),
        pytest.param("sh /tmp/loop", id="recursion"),
    ],
)
def test_script_resources_are_limited(script):
    login = create_fake_login()
    login.put("/tmp/a", bytes(MAX_FILE_BYTES))
    login.put("/tmp/loop", b"sh /tmp/loop")

    result = run_script(script, login)

    assert result.status == EXIT_NOT_FOUND
    assert result.stdout == b""
    assert len(result.stderr) < 600


def test_output_limit_fits_16_full_files():
    assert MAX_OUTPUT_BYTES >= 16 * MAX_FILE_BYTES


def test_redirected_output_is_limited_to_file_size():
    login = create_fake_login()
    login.put("/tmp/a", bytes(MAX_FILE_BYTES))

    result = run_script("cat /tmp/a /tmp/a > /tmp/b", login)

    assert result.status != 0
    assert "would have more than 65536 bytes" in result.stderr


@pytest.mark.parametrize(
    "program",
    [
        "corosync-qnetd-certutil",
        "/usr/bin/corosync-qnetd-certutil",
        "/usr/sbin/corosync-qnetd-certutil",
    ],
)
def test_certutil_reports_existing_database(program):
    result = run_script(f"{program} -i")
    assert result.status == 1
    assert (
        result.stderr
        == f"Certificate database ({NSSDB}) already exists. Delete it to initialize new db\n"
    )


def create_login_with_request():
    login = create_fake_login()
    login.put(CRQ, b"request")
    return login


@pytest.mark.parametrize("name", ["web", "'my cluster'", '"my cluster"'])
def test_certutil_signs_request(name):
    login = create_login_with_request()
    result = run_script(f'corosync-qnetd-certutil -s -c "{CRQ}" -n {name}', login)

    (unquoted_name,) = shlex.split(name)
    path = f"{NSSDB}/cluster-{unquoted_name}.crt"
    assert result == CommandOutput(
        status=0, stdout=f"Signing cluster certificate\nCertificate stored in {path}\n".encode()
    )
    assert login.file_system.read(path) == b"signed request"


def test_certutil_reports_missing_request_file():
    result = run_script("corosync-qnetd-certutil -s -c /tmp/none -n web")

    assert result.status == 2
    assert "Can't open certificate file /tmp/none" in result.stderr


def test_certutil_reports_missing_request_option():
    result = run_script("corosync-qnetd-certutil -s -n web")

    assert result.stderr == "Can't open certificate file \n"


def test_certutil_reports_missing_cluster_name():
    result = run_script(f"corosync-qnetd-certutil -s -c {CRQ}", create_login_with_request())

    assert result == CommandOutput(
        status=2, stderr="You have to specify cluster name\n", is_logged=True
    )


def test_certutil_shows_rejection_reason():
    result = run_script(f"corosync-qnetd-certutil -s -c {CRQ} -n bad", create_login_with_request())
    assert result == CommandOutput(
        status=1, stderr="this is not a certificate request\nhint: make one\n", is_logged=True
    )


def test_certutil_shows_usage():
    assert run_script("corosync-qnetd-certutil").stdout.startswith(b"usage: ")
    assert run_script("corosync-qnetd-certutil -s -h").stdout.startswith(b"usage: ")
    assert run_script("corosync-qnetd-certutil -x").status == 1


def test_tool_shows_one_cluster():
    login = create_fake_login()
    assert run_script("corosync-qnetd-tool -l -c web", login).stdout == b'<list cluster "web">\n'
    assert run_script("corosync-qnetd-tool -lv -c 'a \"b\\'", login).status == 0

    distinct_queries = list(dict.fromkeys(login.endpoint.queries))
    assert distinct_queries == [
        'list cluster "web"',
        'list verbose cluster "a \\"b\\\\"',
    ]


def test_tool_lists_only_clusters_of_this_login():
    login = create_fake_login()
    before = run_script("corosync-qnetd-tool -l", login)
    assert before.status == 0
    assert before.stdout == b""
    assert "`thirdvote clusters`" in before.stderr

    login.put(CRQ, b"request")
    assert run_script(f"corosync-qnetd-certutil -s -c {CRQ} -n web", login).status == 0
    after = run_script("corosync-qnetd-tool -l 2>/dev/null", login)
    assert after.stdout == b'<list cluster "web">\n'


@pytest.mark.parametrize(
    "command", ["corosync-qnetd-tool -H", "corosync-qnetd-tool", "corosync-qnetd-tool -z"]
)
def test_tool_rejects_other_requests(command):
    login = create_fake_login()
    assert run_script(command, login).status != 0
    assert login.endpoint.queries == []


@pytest.mark.parametrize(
    ("command", "status"),
    [
        ("systemctl is-active 'corosync-qnetd.service'", 0),
        ("systemctl is-active corosync-qnetd", 0),
        ("systemctl is-enabled corosync-qnetd.service", 0),
        ("systemctl is-active 'firewalld.service'", 3),
        ("systemctl is-enabled sshd", 1),
        (
            (
                "systemctl enable --now 'corosync-qnetd.service' && "
                "systemctl is-active 'corosync-qnetd.service'"
            ),
            0,
        ),
        ("systemctl start corosync-qnetd.service", 0),
        ("systemctl list-unit-files 'corosync-qnetd.service'", 0),
        ("systemctl list-unit-files x", 1),
        ("systemctl status corosync-qnetd --no-pager | grep -q running", 0),
        ("systemctl status sshd", 127),
        ("systemctl stop corosync-qnetd.service", 127),
        ("systemctl start sshd", 127),
        ("systemctl reboot", 127),
        ("rpm -q --quiet corosync-qnetd", 0),
        ("rpm -q corosync-qnetd", 0),
        ("dpkg -s corosync-qnetd", 0),
        ("dpkg-query --status corosync-qnetd", 0),
        ("dpkg-query --status openssh-server", 1),
        ("dpkg -s corosync-qnetd openssh-server", 1),
        ("rpm -q --quiet corosync", 1),
        ("rpm -q", 127),
    ],
)
def test_service_and_package_queries(command, status):
    assert run_script(command).status == status


def test_file_conditions():
    assert run_script(f"test -f {CA_PATH}").status == 0
    assert run_script(f"[ -f {CA_PATH} ]").status == 0
    assert run_script('[ -d "/etc/corosync/qnetd/nssdb" ]').status == 0
    assert run_script("test -e /etc/shadow").status == 1
    assert run_script("test -s /root/.ssh/authorized_keys").status == 1
    assert run_script("test -r /tmp").status == 0
    assert run_script("test -r /etc/shadow").status == 1
    assert run_script("test 1 = 1").status == 0
    assert "is not supported here" in run_script("test 1 -nt 1").stderr


def test_crmsh_can_remove_missing_certificate():
    """crmsh runs this command when it removes the device."""
    login = create_login_with_request()
    run_script(f"corosync-qnetd-certutil -s -c {CRQ} -n web", login)
    path = f"{NSSDB}/cluster-web.crt"
    command = f"test -f {path} && rm -f {path}"
    assert run_script(command, login).status == 0
    assert not login.file_system.is_file(path)
    assert run_script(command, login).status == 0
    assert run_script(f"test -f {path}", login).status == 1
    assert run_script("test -f /tmp/a && rm -f /tmp/a", login).status == 1


def test_files_can_be_listed_and_read():
    login = create_login_with_request()

    assert run_script(f"ls {NSSDB}", login).stdout == b"qnetd-cacert.crt\n"
    listing = run_script(f"ls -l {CRQ}", login).stdout.decode()
    assert re.fullmatch(rf"-rw------- 1 root root +7 1970-01-01 00:00 {CRQ}\n", listing)

    assert run_script(f"cat {CA_PATH}", login).stdout == b"the authority"
    result = run_script("cat /etc/shadow", login)
    assert result == CommandOutput(status=1, stderr="cat: there is no /etc/shadow here\n")


def test_built_in_files_cannot_be_removed():
    assert run_script(f"rm -f {CA_PATH}").status == 1
    assert run_script("rm -rf /").status == 1
    assert run_script("chmod 700 .ssh").status == 0
    assert run_script("chmod 700 nowhere").status == 1
