"""Inspect the local arbitrator, which may be thirdvote or the stock corosync-qnetd.

Each `_with_*` function returns a copy of the facts with further fields filled in. Nothing on the
host is modified.
"""

from __future__ import annotations

import os
import pwd
import re
import shutil
import sqlite3
import stat
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path

from thirdvote.certificates import (
    expiry,
    inventory,
    nss_read,
    paths,
    server_certificates,
    stock,
)
from thirdvote.certificates.expiry_warning import CertificateWarning
from thirdvote.certificates.files import has_unfinished_update
from thirdvote.certificates.paths import STOCK_DIRECTORY
from thirdvote.common.snapshot import fetch_snapshot
from thirdvote.common.storage import data_lock, diagnosis, open_modes, own_files
from thirdvote.common.storage.data_lock import find_running_instances
from thirdvote.common.storage.database import is_corruption, open_sqlite, sqlite_uri
from thirdvote.common.storage.private_file import is_link, is_read_only
from thirdvote.common.system.deployment import runs_on_host
from thirdvote.common.system.storage import detect_memory_storage, detect_unstable_inodes
from thirdvote.control_client import ControlClient, NotRunning
from thirdvote.core.portable.quorum_device import VOTE_PORT
from thirdvote.core.protocol import stock_text
from thirdvote.core.settings import (
    LEDGER_FILE,
    QNETD_CONTROL,
    QNETD_SOCKET,
    Settings,
)
from thirdvote.core.settings.options import parse_listen
from thirdvote.doctor import collect_node
from thirdvote.doctor.health_check import probe_port
from thirdvote.doctor.observations import (
    ArbitratorFacts,
    ControlSocketState,
    FileFacts,
    FileSystem,
    StockCluster,
)
from thirdvote.doctor.probe import summarize_certificate
from thirdvote.doctor.remote import run_with_timeout
from thirdvote.errors import UserError
from thirdvote.explain.findings import FindingKind
from thirdvote.explain.health.arbitrator_health import ArbitratorProblem, parse_certificate_warnings
from thirdvote.node_setup.execution.host import EXIT_TIMEOUT, Host
from thirdvote.types import TLS_NAMES, ClusterName, format_cluster_name, strip_port

# The timeout of each operation on the control socket.
CONTROL_TIMEOUT_S = 5.0

UNIT = "thirdvote"
STOCK_UNIT = "corosync-qnetd"


# For the output of `corosync-qnetd-tool -sv`.
_LISTEN_ADDRESS_RE = re.compile(r"^QNetd address:\s+(.*):(\d+)$", re.MULTILINE)
_TLS_RE = re.compile(r"^TLS:\s+(\w+)", re.MULTILINE)
TLS_MODES_BY_LABEL = {text: TLS_NAMES[tls] for tls, text in stock_text.TLS_LABELS.items()}

# For the output of `corosync-qnetd-tool -lv`.
_CLUSTER_HEADING_RE = re.compile(r'^Cluster "(.*)":$', re.MULTILINE)
_NODE_HEADING_RE = re.compile(r"^    Node ID (\d+):$", re.MULTILINE)
_FIELD_RE = re.compile(r"^ +([A-Z][\w ]*):[ \t]+(.*)$", re.MULTILINE)
# Matches a node ID, but not the data center ID that may follow it in parentheses.
_NODE_ID_RE = re.compile(r"\d+\b(?! *\))")


def is_arbitrator(settings: Settings) -> bool:
    """Return whether a thirdvote arbitrator has left any trace on this host."""
    if os.path.lexists(settings.control):
        return True
    data_dir = Path(settings.data)
    names = ("lock", paths.PKI_DIRECTORY, LEDGER_FILE)
    return any(os.path.lexists(data_dir / name) for name in names)


def collect(host: Host, settings: Settings) -> ArbitratorFacts:
    """Inspect the thirdvote arbitrator that `settings` describes, whether or not it is running."""
    facts = ArbitratorFacts(
        where=host.name,
        is_stock=False,
        data_dir=settings.data,
        control_state=ControlSocketState.NOT_RUNNING,
        settings=settings,
        listen_host=settings.listen_host,
        listen_port=settings.listen_port,
        lock_owner_pid=data_lock.find_lock_owner(Path(settings.data)),
        units=collect_node.query_units(host, UNIT),
        addresses=collect_node.query_addresses(host),
        may_be_node=collect_node.is_node(host) or not runs_on_host(),
        has_ssh=shutil.which("ssh") is not None,
    )
    # This comes first, because a running arbitrator reports its actual port and data directory.
    facts = _with_status(facts, settings.control)
    facts = _with_port(facts, host)
    if facts.status.get("ledger", {}).get("hung") and not settings.uses_etcd:
        # The status already names the disk that hangs, and examining it could block forever.
        return facts
    facts = _with_data_directory(facts, host)
    # thirdvote has this socket if it was started under the name corosync-qnetd.
    if settings.control == QNETD_CONTROL:
        return _with_past_exposure(_with_stock_certificates(facts))
    return _with_past_exposure(_with_certificates(facts))


def _with_status(facts: ArbitratorFacts, control_path: str) -> ArbitratorFacts:
    try:
        with ControlClient(control_path, CONTROL_TIMEOUT_S) as client:
            status = client.request({"command": "status"})["status"]
            is_standby = "group" in status and not status["group"]["leads"]
            snapshot = None if is_standby else fetch_snapshot(client)
    except NotRunning as error:
        # A process that holds the lock is running, even if its socket does not respond.
        is_locked = facts.lock_owner_pid is not None
        state = ControlSocketState.UNRESPONSIVE if is_locked else ControlSocketState.NOT_RUNNING
        return replace(facts, control_state=state, error_message=str(error))
    except UserError as error:
        is_denied = isinstance(error.__cause__, PermissionError)
        state = (
            ControlSocketState.PERMISSION_DENIED if is_denied else ControlSocketState.UNRESPONSIVE
        )
        return replace(facts, control_state=state, error_message=str(error))

    facts = replace(facts, status=status, data_dir=status["data"])
    if snapshot is None:
        return replace(facts, control_state=ControlSocketState.STANDBY)
    listen_host, listen_port = parse_listen(status["listen"])
    return replace(
        facts,
        control_state=ControlSocketState.RESPONDING,
        clusters=snapshot.connected,
        offline_clusters=snapshot.offline,
        listen_host=listen_host,
        listen_port=listen_port,
    )


def _with_port(facts: ArbitratorFacts, host: Host) -> ArbitratorFacts:
    """Test the port of a voting arbitrator, or find what occupies the port of a stopped one.

    The occupant may be a thirdvote with another data directory, which becomes `listener_data_dir`.
    """
    if facts.control_state is ControlSocketState.RESPONDING:
        return replace(facts, port_problem=probe_port(facts.listen_host, facts.listen_port))
    if facts.control_state is not ControlSocketState.NOT_RUNNING:
        return facts
    listener = _find_listener(host, facts.listen_port)
    for pid, data_dir in find_running_instances().items():
        if f"pid={pid}," in listener:
            return replace(facts, port_listener=listener, listener_data_dir=data_dir)
    return replace(facts, port_listener=listener)


def _find_listener(host: Host, port: int) -> str:
    """Return how `ss` describes the program that listens on a port, or "" if there is none."""
    for line in host.run("ss", "-Hltnp", f"sport = :{port}").text.splitlines():
        if line.strip():
            return line.split()[-1] if "users:" in line else "another program"
    return ""


def _with_data_directory(facts: ArbitratorFacts, host: Host) -> ArbitratorFacts:
    data_dir = Path(facts.data_dir)
    try:
        usage = os.statvfs(data_dir)
    except OSError:
        return facts
    kind = detect_memory_storage(data_dir)
    if not kind:
        kind = host.run("df", "--output=fstype", str(data_dir)).last_line
    # A running arbitrator reports problems with its ledger itself.
    is_stopped = facts.control_state is ControlSocketState.NOT_RUNNING
    owner = diagnosis.find_user(data_dir)
    return replace(
        facts,
        owner_uid=owner,
        obstacle=diagnosis.find_obstacle(data_dir, owner) if is_stopped else "",
        file_system=FileSystem(usage.f_bavail * usage.f_frsize, kind, is_read_only(data_dir)),
        # `--fix` follows no link, but the data directory itself may be one.
        files=tuple(_list_files(data_dir.resolve(), owner, facts.settings)),
        unstable_inodes=detect_unstable_inodes(data_dir) if is_stopped else None,
        ledger_problem=_find_ledger_corruption(data_dir / LEDGER_FILE) if is_stopped else "",
    )


def _list_files(data_dir: Path, owner_uid: int, settings: Settings) -> Iterable[FileFacts]:
    """Describe the directories that hold keys, followed by the files directly inside them."""
    directories = [data_dir / name for name in ("", *own_files.SECRET_DIRECTORIES)]
    files: list[Path] = []
    for directory in directories:
        with suppress(OSError):
            files += sorted(path for path in directory.iterdir() if not path.is_dir())
    owner_files = own_files.find_owner_files(settings)
    for path in (*directories, *files):
        if own_files.is_clutter(path.name):
            continue
        try:
            # Follow symlinks: a key may be stored elsewhere, and a link's own mode is meaningless.
            info = path.stat()
        except OSError:
            continue
        # The top of a volume may belong to root.
        if path == data_dir and info.st_uid != owner_uid:
            continue
        is_key = path.suffix == ".key" or own_files.is_secret(path.relative_to(data_dir))
        # An unknown name may be the settings file, if only the arbitrator was given `--config`.
        is_supplied = path.name in owner_files or not own_files.is_own_file(path.name)
        # A key must have mode 600, with which only its owner can read it.
        is_input = path.parent == data_dir and is_supplied and not is_key
        yield FileFacts(
            path=str(path),
            mode=stat.S_IMODE(info.st_mode),
            owner_uid=info.st_uid,
            is_directory=stat.S_ISDIR(info.st_mode),
            is_secret=is_key or path.name in own_files.PRIVILEGED_SOCKETS,
            is_linked=os.path.realpath(path) != str(path) or is_link(info),
            is_readable_input=is_input and _can_read(owner_uid, path, info),
        )


def _can_read(uid: int, path: Path, info: os.stat_result) -> bool:
    """Return whether user `uid` can read another user's file."""
    # The kernel also knows about ACLs and capabilities, but answers only for this process.
    if uid == os.getuid():
        return os.access(path, os.R_OK)
    with suppress(KeyError):
        user = pwd.getpwuid(uid)
        if info.st_gid in os.getgrouplist(user.pw_name, user.pw_gid):
            return bool(info.st_mode & stat.S_IRGRP)
    return bool(info.st_mode & stat.S_IROTH)


def _find_ledger_corruption(path: Path) -> str:
    """Return SQLite's description of any corruption in the ledger file, or ""."""
    if not path.is_file():
        return ""
    try:
        with closing(open_sqlite(sqlite_uri(path), uri=True)) as database:
            (result,) = database.execute("PRAGMA quick_check(1)").fetchone()
    except sqlite3.Error as error:
        # On a read-only disk, SQLite fails to open even an intact file.
        return str(error) if is_corruption(error) else ""
    return "" if result == "ok" else str(result)


def _with_certificates(facts: ArbitratorFacts) -> ArbitratorFacts:
    data_dir = Path(facts.data_dir)
    pki_dir = paths.pki_layout(data_dir).path
    # The next start finishes an interrupted update. Until then, the files only look damaged.
    if not pki_dir.is_dir() or has_unfinished_update(pki_dir):
        return facts
    if facts.control_state is not ControlSocketState.RESPONDING:
        problems = _find_startup_problems(lambda: _load_certificate_warnings(data_dir))
        facts = replace(facts, certificate_problems=problems)
    try:
        issued = inventory.load(pki_dir)
        local_certificates = server_certificates.describe_certificates(data_dir)
    except UserError:
        return facts
    cluster_names = [format_cluster_name(ClusterName(entry.cluster.encode())) for entry in issued]
    return replace(
        facts,
        fingerprints=tuple(entry.fingerprint_sha256 for entry in local_certificates),
        revoked_serials=tuple(
            entry.serial_number for entry in issued if entry.revoked_at is not None
        ),
        enrolled_clusters=tuple(dict.fromkeys(cluster_names)),
    )


def _with_past_exposure(facts: ArbitratorFacts) -> ArbitratorFacts:
    """Add the files that were recorded as open, unless a voting arbitrator reports them itself."""
    if facts.control_state is ControlSocketState.RESPONDING:
        return facts
    owner_files = own_files.find_owner_files(facts.settings)
    problems = parse_certificate_warnings(
        CertificateWarning(exposure.text, exposure.hint, key=exposure.key).as_json()
        for exposure in open_modes.describe_past_exposure(Path(facts.data_dir), owner_files)
    )
    return replace(facts, certificate_problems=(*facts.certificate_problems, *problems))


def _load_certificate_warnings(data_dir: Path) -> list[CertificateWarning]:
    """Return expiry warnings, or raise `UserError` if the certificates would prevent a start."""
    server_certificates.check_initialized(data_dir)
    server_certificates.read_server(paths.pki_layout(data_dir))
    return expiry.collect_warnings(data_dir)


def _find_startup_problems(
    load_warnings: Callable[[], Iterable[CertificateWarning]],
) -> tuple[ArbitratorProblem, ...]:
    """Return the certificate problems that the arbitrator would have at its next start."""
    try:
        return tuple(parse_certificate_warnings(warning.as_json() for warning in load_warnings()))
    except UserError as error:
        problem = ArbitratorProblem(
            FindingKind.CERTIFICATES_UNUSABLE,
            "the arbitrator's certificates cannot be used",
            error.hint or "",
            reason=str(error),
        )
        return (problem,)


def is_stock_arbitrator() -> bool:
    """Return whether the real corosync-qnetd has a socket on this host."""
    # In thirdvote's container image, this path is a symlink for the benefit of the stock tool.
    if not os.path.lexists(QNETD_SOCKET) or Path(QNETD_SOCKET).is_symlink():
        return False
    # This socket exists if thirdvote runs under the name corosync-qnetd.
    return not os.path.lexists(QNETD_CONTROL)


def collect_stock(host: Host) -> ArbitratorFacts:
    """Inspect corosync-qnetd, using corosync-qnetd-tool."""
    facts = ArbitratorFacts(
        where=host.name,
        is_stock=True,
        data_dir=str(STOCK_DIRECTORY),
        control_state=ControlSocketState.NOT_RUNNING,
        listen_port=VOTE_PORT,
        units=collect_node.query_units(host, STOCK_UNIT),
        addresses=collect_node.query_addresses(host),
        may_be_node=collect_node.is_node(host) or not runs_on_host(),
    )
    facts = _with_stock_status(facts, host)
    facts = _with_stock_certificates(facts)
    return _with_stock_directory(facts)


def _with_stock_status(facts: ArbitratorFacts, host: Host) -> ArbitratorFacts:
    result = run_with_timeout(host, "corosync-qnetd-tool", "-s", "-v")
    if result.status != 0:
        if result.status == EXIT_TIMEOUT:
            state = ControlSocketState.UNRESPONSIVE
        elif "denied" in result.last_line.lower():
            state = ControlSocketState.PERMISSION_DENIED
        else:
            state = ControlSocketState.NOT_RUNNING
        listener = _find_listener(host, VOTE_PORT)
        return replace(
            facts, control_state=state, error_message=result.last_line, port_listener=listener
        )

    listen_host = None
    listen_port = VOTE_PORT
    if address_match := _LISTEN_ADDRESS_RE.search(result.text):
        listen_host = None if address_match[1] == "*" else address_match[1]
        listen_port = int(address_match[2])
    tls_match = _TLS_RE.search(result.text)
    tls_mode = TLS_MODES_BY_LABEL.get(tls_match[1], "") if tls_match else ""

    listing = run_with_timeout(host, "corosync-qnetd-tool", "-l", "-v").text
    sections = _split_sections(listing, _CLUSTER_HEADING_RE)
    return replace(
        facts,
        control_state=ControlSocketState.RESPONDING,
        status={"tls": tls_mode, "client_certificate": "required)" in result.text},
        stock_clusters=tuple(_parse_stock_cluster(name, body) for name, body in sections),
        listen_host=listen_host,
        listen_port=listen_port,
        port_problem=probe_port(listen_host, listen_port),
    )


def _with_stock_certificates(facts: ArbitratorFacts) -> ArbitratorFacts:
    """Read corosync-qnetd's NSS database, which thirdvote also uses when run under that name."""
    if facts.is_stock or facts.control_state is not ControlSocketState.RESPONDING:
        problems = _find_startup_problems(lambda: stock.collect_warnings(STOCK_DIRECTORY))
        facts = replace(facts, certificate_problems=problems)
    with suppress(UserError):
        entries = nss_read.read(STOCK_DIRECTORY).entries
        fingerprints = tuple(
            summarize_certificate(entry.certificate).fingerprint for entry in entries
        )
        facts = replace(facts, fingerprints=fingerprints)
    return facts


def _with_stock_directory(facts: ArbitratorFacts) -> ArbitratorFacts:
    if not STOCK_DIRECTORY.is_dir():
        return facts
    info = STOCK_DIRECTORY.stat()
    directory = FileFacts(
        path=str(STOCK_DIRECTORY),
        mode=stat.S_IMODE(info.st_mode),
        owner_uid=info.st_uid,
        is_directory=True,
        is_secret=True,
        is_linked=STOCK_DIRECTORY.resolve() != STOCK_DIRECTORY,
    )
    return replace(facts, files=(directory,), owner_uid=info.st_uid)


def _split_sections(text: str, heading: re.Pattern[str]) -> Iterable[tuple[str, str]]:
    """Return pairs of the name that a heading captures and the text below that heading."""
    # With one group in the pattern, `split` returns [preamble, name, text, name, text, ...].
    _preamble, *parts = heading.split(text)
    return zip(parts[::2], parts[1::2], strict=True)


def _parse_stock_cluster(name: str, text: str) -> StockCluster:
    """Parse one cluster's section in the output of `corosync-qnetd-tool -lv`."""
    fields_by_node = {
        int(node_id): dict(_FIELD_RE.findall(body))
        for node_id, body in _split_sections(text, _NODE_HEADING_RE)
    }
    configured_ids: set[int] = set()
    without_vote = {}
    addresses = {}
    for node_id, fields in fields_by_node.items():
        node_list = fields.get("Configured node list", "")
        configured_ids.update(map(int, _NODE_ID_RE.findall(node_list)))
        addresses[node_id] = strip_port(fields.get("Client address", ""))
        vote = fields.get("Vote", "")
        if not _is_granted(vote):
            without_vote[node_id] = vote
    missing = tuple(sorted(configured_ids - fields_by_node.keys()))
    return StockCluster(name, missing=missing, without_vote=without_vote, addresses=addresses)


def _is_granted(vote: str) -> bool:
    # ACK grants the vote and NACK denies it. If another reply followed, the tool shows the last of
    # the two in parentheses, as in "No change (ACK)".
    verdicts = re.findall(r"\b(N?ACK)\b", vote)
    return bool(verdicts) and verdicts[-1] == "ACK"
