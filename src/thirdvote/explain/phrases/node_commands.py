"""Build the shell commands that an administrator runs on a node.

They enroll the node's cluster, either with thirdvote's one-line command or with the stock tools, or
change the quorum device's timeout. This module only builds strings, and runs nothing.
"""

from __future__ import annotations

import ipaddress
import re
import shlex
from collections.abc import Collection
from typing import NamedTuple

from thirdvote.core.portable.bootstrap_command import TOKEN_ENV_VAR
from thirdvote.core.portable.parsing import (
    is_loopback,
    looks_like_ip_address,
    parse_address,
    parse_ip_address,
)
from thirdvote.core.portable.quorum_device import (
    DEFAULT_TIMEOUT_MS,
    RECOMMENDED_TIMEOUT_MS,
    TIMEOUT_STEP_MS,
    TIMEOUT_TO_TOKEN_RATIO,
    TOKEN_TIMEOUT_KEY,
    VOTE_PORT,
)

SSH_PORT = 22

# Stands in for the arbitrator's address if that is unknown.
ADDRESS_PLACEHOLDER = "ADDRESS-OF-THIS-HOST"

PERMANENT_ADDRESS_HINT = "To change the address permanently, set `enroll-address` in the settings"

# The addresses and names that Tailscale, NetBird and NordVPN's Meshnet assign. Other VPNs use
# ordinary private addresses, and cannot be recognized.
_VPN_NETWORKS = ("100.64.0.0/10", "fd7a:115c:a1e0::/48")
_VPN_SUFFIXES = (".ts.net", ".tailscale.net", ".netbird.cloud", ".netbird.selfhosted", ".nord")

# Removes the certificates that a failed setup has left on a node.
CLEANUP_COMMAND = "rm -rf /etc/corosync/qdevice/net/nssdb"

INSTALL_COMMAND = "apt install corosync-qdevice"
STOCK_TOOLS_TEXT = f"with a password, after `{INSTALL_COMMAND}` on every node:"
WITHOUT_CURL_TEXT = "or, to connect from a node without curl:"

NO_HELPER_FILES_TEXT = (
    "shutting down the last node crashes its HA guests, and a guest can start on two nodes"
)

# An alias in `~/.ssh/config`, because the stock tool cannot copy files from an IPv6 address.
SSH_HOST_ALIAS = "thirdvote"

# Without this, a firewall that drops packets would stall the command for minutes. It includes the
# TLS handshake, for which the slowest boards need half a minute to start the enrolment process.
CONNECT_TIMEOUT_S = 60

# Limits the whole download, which would never finish on a path that drops large packets.
DOWNLOAD_TIMEOUT_S = 90

# With -I, Python ignores the PYTHON* variables, and imports nothing from the current directory.
_PYTHON_COMMAND = "python3 -I -c"

# A pipeline has the exit status of its last command, so Python must fail if curl fetched nothing.
_EXEC_STDIN_COMMAND = f'{_PYTHON_COMMAND} "import sys;exec(sys.stdin.buffer.read()or sys.exit(1))"'

# Prints the device timeout that suits the node's token timeout, like `recommend_timeout_ms`. `$NF`
# is the token timeout in milliseconds. awk counts in steps of TIMEOUT_STEP_MS: `t` is the exact
# number of steps, and `n` is `t` rounded up, which is then clamped between `least` and `most`.
_COMPUTE_TIMEOUT_SCRIPT = (
    f"$(corosync-cmapctl -g {TOKEN_TIMEOUT_KEY} | awk "
    f"'{{t = {TIMEOUT_TO_TOKEN_RATIO} * $NF / {TIMEOUT_STEP_MS}; n = int(t); n += n < t; least = "
    f"{RECOMMENDED_TIMEOUT_MS // TIMEOUT_STEP_MS}; most = "
    f"{DEFAULT_TIMEOUT_MS // TIMEOUT_STEP_MS}; print {TIMEOUT_STEP_MS} * (n < least ? least : n > "
    "most ? most : n)}')"
)

# Sets `sbd` to the number of seconds that Corosync may wait for the device. With Pacemaker's SBD,
# that is the watchdog timeout, 5 s by default (`node_setup/nodes/sbd.py` has the reason).
# Without SBD, 9999 stands for no limit.
_SBD_LIMIT_SCRIPT = (
    "sbd=9999; if systemctl is-enabled -q sbd 2> /dev/null; then "
    "sbd=$(cat /etc/default/sbd /etc/sysconfig/sbd 2> /dev/null | "
    'awk -F= \'/^[ \\t]*SBD_WATCHDOG_TIMEOUT/ {gsub(/[^0-9]/, "", $2); s = $2} '
    "END {print s ? s : 5}'); fi"
)

# Rewrites corosync.conf: sets the device timeout to `ms`, limits sync_timeout to `most`, and
# increments config_version. Both variables are in milliseconds.
#
# Each line is split into `key` and `value`, and `path` tracks the enclosing sections, such as
# ".quorum.device". In that section, the old timeout and sync_timeout lines are dropped. The new
# timeout is printed after the opening brace, and sync_timeout before the closing one, unless it is
# Corosync's default of 30000.
_SET_TIMEOUTS_AWK = " ".join(
    (
        'BEGIN {device = ".quorum.device"; sync = 30000}',
        '{key = $0; sub(/^[ \\t]*/, "", key); value = key;',
        'sub(/[ \\t]*[:{].*/, "", key); sub(/^[^:]*:/, "", value)}',
        "key ~ /^#/ {print; next}",
        '/[{]/ {path = path "." key; print; if (path == device) print "    timeout: " ms; next}',
        'path == device && key == "timeout" {next}',
        'path == device && key == "sync_timeout" {sync = value + 0; next}',
        'key == "config_version" {$0 = "  config_version: " value + 1}',
        "key ~ /^}/ && path == device && sync > most {sync = most}",
        'key ~ /^}/ && path == device && sync != 30000 {print "    sync_timeout: " sync}',
        'key ~ /^}/ {sub(/[.][^.]*$/, "", path)}',
        "{print}",
    )
)

# Prints the address at which a connected node reaches its arbitrator, with brackets if it is IPv6.
_DEVICE_HOST_SCRIPT = '$(corosync-cmapctl -g quorum.device.net.host | sed "s/.* //;s/.*:.*/[&]/")'

# The route that returns the setup script.
JOIN_PATH = "/join"

# A title, and the commands to run under it.
Step = tuple[str, list[str]]


class AddressNote(NamedTuple):
    """A note about the arbitrator's address. Its text is empty if there is nothing to say."""

    text: str
    is_warning: bool = False


def describe_join_command(
    line: str, guessed: bool, others: Collection[str] = ()
) -> tuple[str, str]:
    """Return the title for a join command, and a note about the arbitrator's address in it.

    See `advise_on_address` for the other parameters. The note is empty if the address is certain.
    """
    if ADDRESS_PLACEHOLDER in line:
        title = (
            f"replace {ADDRESS_PLACEHOLDER} with the address of this host, then paste this into a "
            "root shell on one node of the cluster:"
        )
        return title, rf"put an IPv6 address between \[ and \]. {PERMANENT_ADDRESS_HINT}"

    title = "paste this into a root shell on one node of the cluster:"
    return title, advise_on_address(_parse_command_host(line), guessed, others)


def _parse_command_host(line: str) -> str:
    """Return the host of the HTTPS URL in a command."""
    escaped_address = line.partition("https://")[2].partition("/")[0]
    return parse_address(escaped_address.replace("\\", ""))


def fill_in_address(line: str, host: str) -> str:
    """Replace `ADDRESS_PLACEHOLDER` in a command with `host`, which may be an IPv6 address."""
    url_host = rf"\[{host}\]" if ":" in host else host
    line = line.replace(f"https://{ADDRESS_PLACEHOLDER}", f"https://{url_host}")
    return line.replace(ADDRESS_PLACEHOLDER, host)


def advise_on_dashboard_address(line: str, browser_host: str, guessed: bool) -> AddressNote:
    """Return a note about the arbitrator's address in a command on the dashboard.

    `line` is a command with a URL, or only the address. If it has `ADDRESS_PLACEHOLDER`, the
    dashboard fills in `browser_host`, which is the placeholder too if nodes cannot use it.
    """
    if ADDRESS_PLACEHOLDER not in line:
        host = _parse_command_host(line) if "https://" in line else line
        # The advice for a guessed address is too long for a command that is usually right.
        if warning := advise_on_address(host, guessed=False):
            return AddressNote(warning, is_warning=True)
        return AddressNote(_reachability_hint(host) if guessed else "")

    reopen = "open the dashboard at the IP address of the arbitrator's host"
    if browser_host == ADDRESS_PLACEHOLDER:
        warning = (
            "warning: the command is incomplete, because nodes cannot use the address in your "
            f"browser, such as localhost. Either {reopen}, or replace {ADDRESS_PLACEHOLDER} with "
            r"that address. In a URL, put an IPv6 address between \[ and \]"
        )
        return AddressNote(warning, is_warning=True)
    if _is_vpn_host(browser_host):
        return AddressNote(_vpn_warning(browser_host), is_warning=True)
    if looks_like_ip_address(browser_host):
        return AddressNote(_reachability_hint(browser_host))
    if _is_hard_to_resolve(browser_host):
        risk = f"nodes often cannot resolve a name like {browser_host}"
    else:
        risk = f"if {browser_host} is a reverse proxy, nodes cannot get their vote through it"
    fix = f"Either {reopen}, or replace the name in the command with that address"
    return AddressNote(f"warning: {risk}. {fix}", is_warning=True)


def _reachability_hint(host: str) -> str:
    return (
        f"the nodes will connect to {host}. If they reach the arbitrator at another address, "
        "for example because this one belongs to a VPN, change it in the command"
    )


def _vpn_warning(host: str, alternatives: str = "") -> str:
    return (
        f"warning: {host} seems to belong to a VPN, so the vote would depend on that VPN running "
        "on every node. If the nodes can reach the arbitrator without it, put the arbitrator's IP "
        f"address on the local network{alternatives} into the command instead"
    )


def advise_on_address(host: str, guessed: bool, others: Collection[str] = ()) -> str:
    """Return a note if nodes may not reach the arbitrator at `host`, or "" if it is certain.

    `guessed` says that the address was not configured. `others` are this host's other addresses.
    """
    alternatives = f" ({' or '.join(others)})" if others else ""
    if is_loopback(host):
        fix = f"replace it with another address of this host{alternatives}"
        return (
            f"warning: on another host, {host} is that host itself. Unless a tunnel leads from "
            f"there to this one, {fix}. {PERMANENT_ADDRESS_HINT}"
        )
    if _is_vpn_host(host):
        return _vpn_warning(host, alternatives)
    if _is_hard_to_resolve(host):
        return (
            f"warning: nodes often cannot resolve a name like {host}. Unless `getent hosts "
            f"{host}` finds it on every node, replace it with the IP address of this "
            f"host{alternatives}. {PERMANENT_ADDRESS_HINT}"
        )
    if guessed:
        fix = f"change it in the command. {PERMANENT_ADDRESS_HINT}"
        return f"if nodes reach this host at another address{alternatives}, {fix}"
    return ""


def _is_vpn_host(host: str) -> bool:
    address = parse_ip_address(host)
    if address is None:
        return host.lower().rstrip(".").endswith(_VPN_SUFFIXES)
    return any(address in ipaddress.ip_network(network) for network in _VPN_NETWORKS)


def _is_hard_to_resolve(host: str) -> bool:
    """Return whether `host` is a name that a desktop computer resolves, but a node often does not.

    Proxmox VE uses only DNS and /etc/hosts. Names in .local need mDNS, and names without a dot need
    NetBIOS or a matching search domain.
    """
    name = host.lower().rstrip(".")
    # The placeholder and IPv6 addresses have no dot either, but are not names.
    if host == ADDRESS_PLACEHOLDER or ":" in name:
        return False
    return "." not in name or name.endswith(".local")


def warn_about_foreign_address(host: str, local_addresses: Collection[str]) -> str:
    """Return the warning for a configured address that does not belong to this host."""
    alternatives = f" (it has {' and '.join(local_addresses)})" if local_addresses else ""
    fix = "correct `enroll-address` in the settings"
    return (
        f"warning: {host} is not an address of this host{alternatives}. Unless a router forwards "
        f"it to this host, {fix}"
    )


def join_command(url: str, key: str, token: str) -> str:
    """Return the one-line command that downloads the setup program and enrolls a cluster.

    `key` is the Base64 SHA-256 hash of the arbitrator's public key. curl sends nothing to a server
    with another key, so `-k` only skips the check for a public certificate authority.

    The command has no single quotes, so that it can be pasted into `ssh NODE '…'`.
    """
    # The shell would read the brackets around an IPv6 address as a glob pattern.
    escaped_url = re.sub(r"([\[\]])", r"\\\1", url)
    return f"{_download_command(escaped_url, key)} | {TOKEN_ENV_VAR}={token} {_EXEC_STDIN_COMMAND}"


def build_tune_command(host: str, port: int, key: str) -> str:
    """Return the one-line command that tunes a connected cluster. It contains no secret.

    If `host` is empty, the node fills in the address from which it gets its vote.
    """
    url_host = f"[{host}]" if ":" in host else host
    url = f'"https://{url_host or _DEVICE_HOST_SCRIPT}:{port}{JOIN_PATH}"'
    return f"{_download_command(url, key)} | {_EXEC_STDIN_COMMAND} tune"


def build_check_command(tune_command: str | None) -> str:
    """Return the command that checks a cluster's guests, from the status field `tune_command`.

    That field is None if the arbitrator does not serve the setup script.
    """
    if tune_command is None:
        return "thirdvote check"
    return f"{tune_command.removesuffix(' tune')} check"


def _download_command(quoted_url: str, key: str) -> str:
    limits = f"--connect-timeout {CONNECT_TIMEOUT_S} -m {DOWNLOAD_TIMEOUT_S}"
    return f"curl -sSk {limits} --noproxy \\* --pinnedpubkey sha256//{key} {quoted_url}"


def describe_tuning(tune_command: str | None) -> tuple[str, str]:
    """Return the instruction and the command that finish a cluster's setup.

    `tune_command` is None if the arbitrator does not serve the setup script.
    """
    if tune_command is None:
        return "while all nodes are up, run this on a node that has thirdvote:", "thirdvote tune"
    return "while all nodes are up, paste this into a root shell on one node:", tune_command


def join_command_without_curl(
    address: str, port: int, path: str, certificate: str, token: str
) -> str:
    """Return an equivalent of `join_command` that needs only Python 3.6 or later.

    `certificate` is the hexadecimal SHA-256 hash of the arbitrator's certificate.
    """
    statements = (
        "import hashlib,http.client,ssl,sys",
        "sys.tracebacklimit=0",
        f'c=http.client.HTTPSConnection("{address}",{port},timeout={CONNECT_TIMEOUT_S},'
        "context=ssl._create_unverified_context())",
        "c.connect()",
        f'hashlib.sha256(c.sock.getpeercert(1)).hexdigest()=="{certificate}"'
        'or sys.exit("this is another host: nothing was sent to it")',
        f'c.request("GET","{path}")',
        "del sys.tracebacklimit",
        "exec(c.getresponse().read())",
    )
    return f"{TOKEN_ENV_VAR}={token} {_PYTHON_COMMAND} '{';'.join(statements)}'"


def stock_setup_commands(
    address: str,
    port: int,
    cluster: str | None,
    vote_port: int = VOTE_PORT,
    tune_command: str | None = None,
) -> list[Step]:
    """Return the steps that enroll a cluster with the stock tools, over SSH to `port`."""
    steps = [
        ("on a node of Proxmox VE, as root:", _pvecm_commands(address, port)),
        ("on a node of another cluster, as root:", _certutil_commands(address, port, cluster)),
    ]
    if vote_port != VOTE_PORT:
        # The stock tools cannot configure another port for votes.
        title = (
            f"then add `port: {vote_port}` to quorum.device.net in corosync.conf, and raise "
            "config_version. Run on every node:"
        )
        steps.append((title, ["corosync-cfgtool -R; systemctl restart corosync-qdevice"]))
    title = "if the setup fails, run this on every node before you try again:"
    steps.append((title, [CLEANUP_COMMAND]))
    instruction, command = describe_tuning(tune_command)
    title = (
        "the last step sets the timeout and installs the helper files. If you skip it on "
        f"Proxmox VE, {NO_HELPER_FILES_TEXT}. {instruction.capitalize()}"
    )
    steps.append((title, [command]))
    return steps


def _pvecm_commands(address: str, port: int) -> list[str]:
    if looks_like_ip_address(address) or address == ADDRESS_PLACEHOLDER:
        return [*_ssh_port_commands(address, port), f"pvecm qdevice setup {address}"]

    # pvecm accepts only an IP address, so the node has to resolve the name first.
    lines = [f"address=$(getent ahosts {address} | awk '{{print $1; exit}}')"]
    if port != SSH_PORT:
        lines.append(f"printf 'Host %s\\n    Port {port}\\n' \"${{address:?}}\" >> ~/.ssh/config")
    lines.append('pvecm qdevice setup "${address:?}"')
    return lines


def _certutil_commands(address: str, port: int, cluster: str | None) -> list[str]:
    if ":" in address:
        host = SSH_HOST_ALIAS
        ssh_setup = [_ssh_config_command(f"Host {host}", f"HostName {address}", f"Port {port}")]
        port_option = ""
    else:
        host = address
        ssh_setup = _ssh_port_commands(address, port)
        port_option = "" if port == SSH_PORT else f"-p {port} "
    name = shlex.quote(cluster or "CLUSTER")
    return [
        *ssh_setup,
        f"ssh-copy-id {port_option}root@{host}",
        f"corosync-qdevice-net-certutil -Q -n {name} {host} NODE1 NODE2",
    ]


def _ssh_port_commands(address: str, port: int) -> list[str]:
    """Put a non-default port into `~/.ssh/config`, as the stock tools have no option for it."""
    return [] if port == SSH_PORT else [_ssh_config_command(f"Host {address}", f"Port {port}")]


def _ssh_config_command(*lines: str) -> str:
    """Return a command that appends a section to `~/.ssh/config`."""
    section = "\\n    ".join(lines).replace("%", "%%")
    return f"printf '{section}\\n' >> ~/.ssh/config"


def timeout_commands(timeout_ms: int | None = None) -> list[Step]:
    """Return the steps that change quorum.device.timeout in a running cluster without thirdvote.

    The nodes apply the new value one at a time, so that at most one lacks the device's vote. The
    value is then written to corosync.conf, where it applies from the next start.

    If `timeout_ms` is None, the commands derive the value from the node's token timeout.
    """
    set_value = f"ms={_COMPUTE_TIMEOUT_SCRIPT if timeout_ms is None else timeout_ms}"
    apply_now = (
        "corosync-cmapctl -s quorum.device.timeout u32 ${ms:?} && systemctl restart "
        "corosync-qdevice"
    )
    find_conf = (
        "conf=/etc/pve/corosync.conf; [ -e $conf ] || conf=$(readlink -f "
        "/etc/corosync/corosync.conf)"
    )
    rewrite = (
        f"awk -v ms=${{ms:?}} -v most=${{sbd}}000 '{_SET_TIMEOUTS_AWK}' $conf > /run/corosync.new"
    )
    validate = '{ said=$(corosync -t -c /run/corosync.new 2>&1) || { echo "$said"; false; }; }'
    update_conf = (
        f"{set_value}; {find_conf}; {_SBD_LIMIT_SCRIPT}; {rewrite} && {validate} && cp "
        "/run/corosync.new $conf.new && mv $conf.new $conf"
    )
    return [
        (
            "on every node as root, one node at a time. Each time, wait until Qdevice has its "
            "vote again:",
            [f"{set_value}; {apply_now} && sleep 5 && corosync-quorumtool -s"],
        ),
        (
            "then set it in corosync.conf, on one node with Proxmox VE, otherwise on every node:",
            [update_conf],
        ),
        ("finally, on one node:", ["corosync-cfgtool -R"]),
    ]
