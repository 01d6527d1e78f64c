"""Emulate the commands with which programs detect and use a stock corosync-qnetd.

These are its own tools, and system commands such as `systemctl`, `dpkg` and `which`, which all
report that it is installed and running. See `shell_commands.py` for the conventions of handlers.
"""

from __future__ import annotations

import getopt
import re
import socket
import time

from thirdvote import __version__
from thirdvote.errors import UserError
from thirdvote.extras.ssh.files import NSSDB, parse_certificate_path
from thirdvote.extras.ssh.shell_commands import (
    EXIT_FAILURE,
    FILE_COMMANDS,
    QNETD_PROGRAMS,
    SHELLS,
    Handler,
    Invocation,
    format_error,
)
from thirdvote.extras.ssh.shell_parser import quote_for_message

# The exit status of corosync-qnetd-certutil for a missing request or cluster name.
EXIT_MISSING_ARGUMENT = 2
# The exit status of `systemctl is-active` for a service that is not running.
EXIT_INACTIVE = 3

CERTUTIL_USAGE = "usage: corosync-qnetd-certutil -i | -s -c REQUEST -n CLUSTER\n"
TOOL_USAGE = "usage: corosync-qnetd-tool -s [-v] | -l [-v] [-c CLUSTER]\n"

PACKAGE = "corosync-qnetd"

# The fields for `dpkg-query -f`. Unknown fields are empty, as with the real program.
DPKG_FIELDS = {
    "Package": PACKAGE,
    "binary:Package": PACKAGE,
    "Version": __version__,
    "Architecture": "all",
    "Status": "install ok installed",
    "db:Status-Abbrev": "ii ",
    "db:Status-Want": "install",
    "db:Status-Status": "installed",
    "db:Status-Eflag": "ok",
}

# `${FIELD}`, `${FIELD;WIDTH}`, `${FIELD;-WIDTH}`, or a backslash escape.
_DPKG_FORMAT_RE = re.compile(r"\$\{([^;}]*)(?:;(-?)(\d{1,3}))?\}|\\([nrt\\])")

# The builtins of a real shell that also exist as programs, and those that do not.
BUILTIN_PROGRAMS = frozenset({"[", "echo", "false", "printf", "test", "true"})
BUILTINS_WITHOUT_PROGRAM = frozenset(
    {":", "cd", "command", "exec", "exit", "export", "set", "type", "umask"}
)


async def _identify_host(call: Invocation) -> int:
    """Handle the commands with which people and scripts check that they have reached a host."""
    host = socket.gethostname()
    outputs = {
        "id": "uid=0(root) gid=0(root) groups=0(root)",
        "id -u": "0",
        "id -un": "root",
        "whoami": "root",
        "date": time.strftime("%a %b %e %H:%M:%S %Z %Y"),
        "date +%s": str(int(time.time())),
        "uname": "Linux",
        "uname -a": f"Linux {host}",
        "uname -s": "Linux",
        "uname -n": host,
        "hostname": host,
        "hostname -s": host.partition(".")[0],
        "hostname -f": host,
    }
    output = outputs.get(" ".join(call.argv))
    if not output:
        call.reject()
    call.write_stdout(f"{output}\n")
    return 0


async def locate_commands(call: Invocation) -> int:
    """Emulate `which`, `type` and `command -v`."""
    _, names = call.parse_options("")
    program_names = SHELLS | {"sudo"} | (COMMANDS.keys() - BUILTINS_WITHOUT_PROGRAM)
    is_verbose = call.program == "type"
    status = 0
    for name in names:
        path = name if name.startswith("/") else f"/usr/bin/{name}"
        is_builtin = name in BUILTIN_PROGRAMS or name in BUILTINS_WITHOUT_PROGRAM
        # `which` is a separate program, so it does not know about builtins.
        if is_builtin and call.program != "which":
            call.write_stdout(f"{name} is a shell builtin\n" if is_verbose else f"{name}\n")
        elif path in QNETD_PROGRAMS or name in program_names:
            call.write_stdout(f"{name} is {path}\n" if is_verbose else f"{path}\n")
        else:
            status = EXIT_FAILURE
    return status


async def _qnetd_certutil(call: Invocation) -> int:
    """Emulate corosync-qnetd-certutil.

    `-s -c REQUEST -n CLUSTER` signs a certificate request. `-i` would create the CA, and always
    reports that it exists already.
    """
    try:
        option_pairs, _ = getopt.getopt(list(call.argv[1:]), "hisGc:n:")
    except getopt.GetoptError as error:
        call.write_stderr(f"{error}\n{CERTUTIL_USAGE}")
        return EXIT_FAILURE

    # As in the stock tool, the last operation on the command line wins.
    operations = [option for option, _ in option_pairs if option in ("-i", "-s", "-h")]
    operation = operations[-1] if operations else "-h"
    if operation == "-i":
        call.write_stderr(
            f"Certificate database ({NSSDB}) already exists. Delete it to initialize new db\n"
        )
        return EXIT_FAILURE
    if operation == "-s":
        options = dict(option_pairs)
        return await _sign(call, request_file=options.get("-c", ""), cluster=options.get("-n", ""))
    call.write_stdout(CERTUTIL_USAGE)
    return 0


async def _sign(call: Invocation, request_file: str, cluster: str) -> int:
    path = call.resolve(request_file) if request_file else ""
    if not call.files.is_file(path):
        hint = f": send it first, scp FILE root@ARBITRATOR:{path}" if request_file else ""
        call.write_stderr(f"Can't open certificate file {path}{hint}\n")
        return EXIT_MISSING_ARGUMENT
    if not cluster:
        call.write_stderr("You have to specify cluster name\n")
        return EXIT_MISSING_ARGUMENT
    try:
        certificate_path = await call.login.sign(call.files.read(path), cluster)
    except UserError as error:
        call.write_stderr(format_error(error))
        return EXIT_FAILURE
    call.write_stdout(f"Signing cluster certificate\nCertificate stored in {certificate_path}\n")
    return 0


async def _qnetd_tool(call: Invocation) -> int:
    """Emulate corosync-qnetd-tool: `-s` (status) and `-l` (list), but not `-H` (shut down)."""
    try:
        option_pairs, _ = getopt.getopt(list(call.argv[1:]), "Hhlsvc:p:")
    except getopt.GetoptError as error:
        call.write_stderr(f"{error}\n{TOOL_USAGE}")
        return EXIT_FAILURE
    options = dict(option_pairs)
    verbose_suffix = " verbose" if "-v" in options else ""

    if "-H" in options:
        raise UserError("the arbitrator is not stopped from here", "stop it on its own host")
    if "-l" in options:
        await _list_clusters(call, options.get("-c", ""), verbose_suffix)
        return 0
    if "-s" in options:
        call.write_stdout(await call.login.query_arbitrator(f"status{verbose_suffix}"))
        return 0
    call.write_stdout(TOOL_USAGE)
    return EXIT_FAILURE


async def _list_clusters(call: Invocation, cluster: str, verbose_suffix: str) -> None:
    """List the named cluster or, without a name, those whose certificates this login can see."""
    if cluster:
        names = [cluster]
    else:
        # Unlike the stock tool, do not list the other clusters unless the node names one.
        names = _find_signed_clusters(call)
        call.write_stderr(
            "only your own cluster is shown here; "
            "`thirdvote clusters` on the arbitrator shows all\n"
        )
    for name in names:
        escaped = name.replace("\\", "\\\\").replace('"', '\\"')
        reply = await call.login.query_arbitrator(f'list{verbose_suffix} cluster "{escaped}"')
        call.write_stdout(reply)


def _find_signed_clusters(call: Invocation) -> list[str]:
    names = (
        parse_certificate_path(f"{NSSDB}/{entry.name}")
        for entry in call.files.list_directory(NSSDB)
    )
    return [name for name in names if name is not None]


async def _systemctl(call: Invocation) -> int:
    """Report that corosync-qnetd is running and enabled, and that no other service is."""
    options, operands = call.parse_options("q", "quiet", "now", "no-pager", "no-legend")
    if len(operands) != 2:
        call.reject()
    verb, service = operands

    # The exit status and the output for each supported verb.
    if service.removesuffix(".service") == "corosync-qnetd":
        results = {
            "is-active": (0, "active"),
            "is-enabled": (0, "enabled"),
            "list-unit-files": (0, f"{service} enabled"),
            "status": (0, "corosync-qnetd.service (thirdvote)\n     Active: active (running)"),
            "enable": (0, ""),
            "start": (0, ""),
        }
    else:
        results = {
            "is-active": (EXIT_INACTIVE, "inactive"),
            "is-enabled": (EXIT_FAILURE, "disabled"),
            "list-unit-files": (EXIT_FAILURE, ""),
        }
    if verb not in results:
        call.reject()

    status, output = results[verb]
    is_quiet = "-q" in options or "--quiet" in options
    call.write_stdout(f"{output}\n" if output and not is_quiet else "")
    return status


async def _query_packages(call: Invocation) -> int:
    """Emulate `rpm -q`, `dpkg -s`, `dpkg -l` and `dpkg-query`. Only corosync-qnetd is installed."""
    options, names = call.parse_options("qslWf:", "quiet", "status", "list", "show", "showformat=")
    if not names or not options:
        call.reject()
    status = 0
    for name in names:
        if name == PACKAGE:
            call.write_stdout(_describe_package(call.program, options))
        else:
            call.print_error(f"package {quote_for_message(name)} is not installed")
            status = EXIT_FAILURE
    return status


def _describe_package(program: str, options: dict[str, str]) -> str:
    template = options.get("-f", options.get("--showformat"))
    if template is not None:
        # dpkg-query also accepts `-f=FORMAT`.
        return _DPKG_FORMAT_RE.sub(_expand_dpkg_field, template.removeprefix("="))
    if "-l" in options or "--list" in options:
        return f"ii  {PACKAGE}  {__version__}  all  thirdvote in its place\n"
    if program == "rpm":
        return "" if "--quiet" in options else f"{PACKAGE}-{__version__}\n"
    if "-W" in options or "--show" in options:
        return f"{PACKAGE}\t{__version__}\n"
    return (
        f"Package: {PACKAGE}\n"
        "Status: install ok installed\n"
        f"Version: {__version__}\n"
        "Description: thirdvote in its place\n"
    )


def _expand_dpkg_field(match: re.Match[str]) -> str:
    """Expand an escape or a field. A width, as in `${Package;-20}`, pads or cuts the value."""
    name, minus_sign, width, escape = match.groups()
    if escape:
        return {"n": "\n", "r": "\r", "t": "\t"}.get(escape, escape)
    value = DPKG_FIELDS.get(name, "")
    if width is None:
        return value
    alignment = "<" if minus_sign else ">"
    return format(value[: int(width)], f"{alignment}{width}")


async def _apt(call: Invocation) -> int:
    """Accept `update` and `install corosync-qnetd`, and do nothing."""
    _, operands = call.parse_options("yq", "yes", "assume-yes", "quiet", "no-install-recommends")
    if operands == ["install", PACKAGE]:
        call.write_stdout(f"{PACKAGE} is already the newest version ({__version__}).\n")
    elif operands != ["update"]:
        call.reject()
    return 0


# All commands except those that need the shell itself, which are in `shell_interpreter.BUILTINS`.
COMMANDS: dict[str, Handler] = {
    **FILE_COMMANDS,
    "id": _identify_host,
    "whoami": _identify_host,
    "hostname": _identify_host,
    "date": _identify_host,
    "uname": _identify_host,
    "which": locate_commands,
    "type": locate_commands,
    "systemctl": _systemctl,
    "rpm": _query_packages,
    "dpkg": _query_packages,
    "dpkg-query": _query_packages,
    "apt": _apt,
    "apt-get": _apt,
    "corosync-qnetd-certutil": _qnetd_certutil,
    "corosync-qnetd-tool": _qnetd_tool,
}
