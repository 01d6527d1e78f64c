"""Check an arbitrator: its process, port, files and certificates.

The *ledger* is the arbitrator's durable record of the votes that it has granted. A *group* is a
set of arbitrators that share one vote, and keep their ledger in etcd instead of a local file.
Its *leader* votes, and the other members are *standbys*. *Stock* means Corosync's corosync-qnetd.

The checks evaluate the `ArbitratorFacts` that `collect_arbitrator` has gathered, and mostly yield
nothing if all is well. If the arbitrator did not respond on its control socket, `status` is empty,
but its files are still checked. `check_clusters` covers the clusters that it serves.
"""

from __future__ import annotations

import stat
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from thirdvote import __version__
from thirdvote.api.shapes import Group
from thirdvote.common.storage.private_file import find_excess_bits
from thirdvote.common.system import deployment
from thirdvote.common.system.formatting import format_datetime
from thirdvote.common.system.storage import MEMORY_KINDS
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.settings import LEDGER_FILE
from thirdvote.core.settings.options import format_listen
from thirdvote.doctor import check_clusters
from thirdvote.doctor.observations import (
    ArbitratorFacts,
    ControlSocketState,
)
from thirdvote.doctor.remedies import hint_to_remedy
from thirdvote.explain.findings import Finding, FindingKind
from thirdvote.explain.health.arbitrator_health import (
    OPEN_FILES_HINT,
    ArbitratorProblem,
    advise_on_addresses,
    find_limiting_setting,
    find_problems,
    inode_problem,
    memory_problem,
)
from thirdvote.explain.health.problems import ADVICE_SEVERITY
from thirdvote.explain.phrases.leader import describe_leader

LOOPBACK_PREFIXES = ("127.", "::1", "localhost")

MIB = 1024 * 1024

# The ledger and the history of a few clusters need this much. With less, a vote may be delayed.
MIN_FREE_BYTES = 10 * MIB
LOW_SPACE_BYTES = 200 * MIB

# Enough for a hundred two-node clusters, with some to spare.
RECOMMENDED_CONNECTIONS = 256

# After this uptime, no vote from before the start still counts. Usual timeouts need half as long.
RECOVERY_PERIOD_S = 600.0

ONE_TIME_WAIT_TEXT = "If a node is off when its cluster first connects, the vote may wait for it"

RESTART_CAUTION_STEP = f"# {deployment.RESTART_CAUTION_HINT}"


def check(arbitrator: ArbitratorFacts) -> Iterator[Finding]:
    """Yield the findings about an arbitrator and the clusters that it serves."""
    if arbitrator.listener_data_dir:
        # We examined a data directory that is not in use, so other findings would mislead.
        yield Finding(
            FindingKind.DATA_NOT_IN_USE,
            arbitrator.where,
            f"the arbitrator runs with the data directory {arbitrator.listener_data_dir}, "
            f"not with {arbitrator.data_dir}",
            evidence=arbitrator.port_listener,
            remedy=(format_command("thirdvote", "doctor", "--data", arbitrator.listener_data_dir),),
        )
        return

    yield from _check_running(arbitrator)
    yield from _check_port(arbitrator)
    if arbitrator.control_state is ControlSocketState.RESPONDING:
        if arbitrator.is_stock:
            yield _stock_arbitrator_finding(arbitrator.where)
        yield from _check_tls_required(arbitrator)
        if not arbitrator.is_stock:
            yield from _check_status(arbitrator)
    yield from _check_reported_problems(arbitrator)
    if arbitrator.group is not None:
        yield from _check_group(arbitrator.where, arbitrator.group)
    if not arbitrator.is_stock:
        yield from _check_storage(arbitrator)
    yield from _check_permissions(arbitrator)
    yield from check_clusters.check(arbitrator)


def _setting_remedy(name: str, value: str | int) -> tuple[str, ...]:
    return hint_to_remedy(deployment.setting_hint(name, value))


def _check_running(arbitrator: ArbitratorFacts) -> Iterator[Finding]:
    where = arbitrator.where
    match arbitrator.control_state:
        case ControlSocketState.RESPONDING:
            if arbitrator.is_stock:
                program = "corosync-qnetd"
            else:
                program = f"thirdvote {arbitrator.status.get('version', '')}".strip()
            address = format_listen((arbitrator.listen_host, arbitrator.listen_port))
            yield Finding(FindingKind.ARBITRATOR_ANSWERS, where, f"{program} answers on {address}")
        case ControlSocketState.STANDBY:
            leader = describe_leader(arbitrator.status["group"], format_datetime)
            yield Finding(
                FindingKind.ARBITRATOR_ANSWERS, where, f"this arbitrator is a standby: {leader}"
            )
        case ControlSocketState.NOT_RUNNING:
            yield _not_running_finding(arbitrator)
            if arbitrator.file_system is None and not arbitrator.is_stock:
                yield Finding(
                    FindingKind.DATA_MISSING,
                    where,
                    f"there is no data directory {arbitrator.data_dir}",
                    evidence="the first start creates it",
                    remedy=_start_steps(arbitrator),
                )
        case ControlSocketState.PERMISSION_DENIED:
            yield Finding(
                FindingKind.CONTROL_CLOSED,
                where,
                "this user has no access to the arbitrator",
                evidence=arbitrator.error_message,
                remedy=(deployment.format_sudo_command("thirdvote doctor"),),
            )
        case ControlSocketState.UNRESPONSIVE:
            yield Finding(
                FindingKind.ARBITRATOR_HANGS,
                where,
                "the arbitrator is running but does not answer, so votes may not move",
                evidence=arbitrator.error_message,
                remedy=(RESTART_CAUTION_STEP, *_restart_commands(arbitrator)),
            )


def _not_running_finding(arbitrator: ArbitratorFacts) -> Finding:
    unit_name = _unit_name(arbitrator)
    has_failed = any(unit.has_failed for unit in arbitrator.units)
    remedy = [f"# {arbitrator.obstacle}"] if arbitrator.obstacle else []
    if has_failed:
        remedy.append(f"systemctl status {unit_name}   # shows why it stopped")
    remedy += [f"systemctl start {unit_name}"] if unit_name else _start_steps(arbitrator)

    # `--fix` starts a service only if it is enabled and nothing suggests that it would fail.
    stopped_units = [unit for unit in arbitrator.units if unit.is_enabled and not unit.is_active]
    can_start = not (arbitrator.port_listener or has_failed or arbitrator.obstacle)
    fix = ("systemctl", "start", stopped_units[0].name) if stopped_units and can_start else ()

    if arbitrator.settings.uses_etcd:
        consequence = "it cannot take over from another arbitrator"
    else:
        consequence = "no cluster has its vote"
    return Finding(
        FindingKind.ARBITRATOR_NOT_RUNNING,
        arbitrator.where,
        f"the arbitrator is not running, so {consequence}",
        evidence=arbitrator.error_message,
        remedy=tuple(remedy),
        fix=fix,
    )


def _unit_name(arbitrator: ArbitratorFacts) -> str:
    return arbitrator.units[0].name if arbitrator.units else ""


def _start_steps(arbitrator: ArbitratorFacts) -> tuple[str, ...]:
    # The arbitrator's own container runs only while the arbitrator does, so it must be restarted.
    caution = (RESTART_CAUTION_STEP,) if deployment.is_arbitrator_container() else ()
    return (*caution, _start_command(arbitrator))


def _start_command(arbitrator: ArbitratorFacts) -> str:
    if arbitrator.is_stock:
        return deployment.start_command("systemctl start corosync-qnetd")
    return deployment.start_command(
        format_command("thirdvote", "serve", "--data", arbitrator.data_dir)
    )


def _restart_commands(arbitrator: ArbitratorFacts) -> tuple[str, ...]:
    if unit_name := _unit_name(arbitrator):
        return (f"systemctl restart {unit_name}",)
    pid = arbitrator.lock_owner_pid
    kill_commands = deployment.kill_commands(pid) if pid else ()
    return (*kill_commands, _start_command(arbitrator))


def _check_port(arbitrator: ArbitratorFacts) -> Iterator[Finding]:
    host = arbitrator.listen_host
    port = arbitrator.listen_port
    show_listener = f"ss -ltnp 'sport = :{port}'"
    if arbitrator.port_listener:
        yield Finding(
            FindingKind.PORT_TAKEN,
            arbitrator.where,
            f"another program uses port {port}, so the arbitrator cannot start",
            evidence=arbitrator.port_listener,
            remedy=(
                show_listener,
                "# stop that program, but not if it is an arbitrator, for example in a container. "
                "Clusters may need its vote",
            ),
        )
    if arbitrator.port_problem:
        yield Finding(
            FindingKind.PORT_CLOSED,
            arbitrator.where,
            f"port {port} does not answer on this host, so nodes may be unable to connect",
            evidence=arbitrator.port_problem,
            remedy=(
                "nft list ruleset   # does a firewall block the port?",
                f"{show_listener}   # does the arbitrator listen?",
            ),
        )

    listens_on_loopback = host is not None and host.startswith(LOOPBACK_PREFIXES)
    # Nodes can still reach a loopback address through a proxy or tunnel on this host.
    has_clusters = arbitrator.clusters or arbitrator.stock_clusters
    if listens_on_loopback and not has_clusters:
        yield Finding(
            FindingKind.LISTENS_LOCALLY,
            arbitrator.where,
            f"the arbitrator listens on {host} only, so no node can reach it",
            evidence=f"listens on {format_listen((host, port))}",
            remedy=_setting_remedy("listen", port),
        )


def _stock_arbitrator_finding(where: str) -> Finding:
    return Finding(
        FindingKind.STOCK_ARBITRATOR,
        where,
        "this arbitrator is corosync-qnetd. "
        "When a node is cut off, both sides can have quorum for a few seconds",
        remedy=(
            "# thirdvote can take its place, with its certificates:",
            "thirdvote ca import-nss /etc/corosync/qnetd/nssdb",
        ),
    )


def _check_tls_required(arbitrator: ArbitratorFacts) -> Iterator[Finding]:
    status = arbitrator.status
    if status["tls"] == "required" and status["client_certificate"]:
        return
    evidence = f"TLS {status['tls']}"
    if not status["client_certificate"]:
        evidence += ", no client certificates"
    remedy: tuple[str, ...]
    if arbitrator.is_stock:
        remedy = (
            '# COROSYNC_QNETD_OPTIONS="-s req" in /etc/default/corosync-qnetd, then:',
            "systemctl restart corosync-qnetd",
        )
    elif status["tls"] == "required":
        remedy = _setting_remedy("client-cert", "on")
    else:
        remedy = _setting_remedy("tls", "required")
    caution = (
        "# do this while all nodes are up and in contact. "
        "Clusters without a certificate lose the third vote until you reconnect them"
    )
    yield Finding(
        FindingKind.TLS_NOT_REQUIRED,
        arbitrator.where,
        "nodes need no certificate, so any host can pretend to be a node of any cluster",
        evidence=evidence,
        remedy=(caution, *remedy),
    )


def _check_status(arbitrator: ArbitratorFacts) -> Iterator[Finding]:
    """Check the version, settings and limits that a running thirdvote reports."""
    status = arbitrator.status
    where = arbitrator.where
    if status["version"] != __version__:
        yield Finding(
            FindingKind.VERSION_OLD,
            where,
            "the arbitrator does not run the installed version",
            evidence=f"{status['version']} runs, {__version__} is installed",
            remedy=("# restart the arbitrator when all nodes are online",),
        )
    if status["test_algorithm"]:
        yield Finding(
            FindingKind.TEST_ALGORITHM,
            where,
            "clusters may use the algorithm test, which gives the vote to both sides of a split",
            evidence="test_algorithm is on",
            remedy=_setting_remedy("test-algorithm", "off"),
        )

    ledger = status["ledger"]
    was_incomplete = ledger["state"] == "ok" and not ledger["past_complete"]
    if was_incomplete and status["uptime_s"] < RECOVERY_PERIOD_S:
        yield Finding(
            FindingKind.LEDGER_INCOMPLETE,
            where,
            "the arbitrator started without a full record of earlier votes, "
            f"which is normal after an installation or a restore. {ONE_TIME_WAIT_TEXT}",
        )

    enrolment = status.get("enrolment")
    if enrolment is not None and enrolment["always"]:
        yield Finding(
            FindingKind.ENROLMENT_ALWAYS_OPEN,
            where,
            "an enrolment window is always open, "
            "so anyone who knows its password can get a certificate for any cluster",
            evidence="enroll-always is on",
            remedy=_setting_remedy("enroll-always", "off"),
        )
    if status["connections_max"] < RECOMMENDED_CONNECTIONS and not find_limiting_setting(status):
        yield Finding(
            FindingKind.OPEN_FILES_FEW,
            where,
            "the limit of open files leaves room for few connections",
            evidence=f"room for {status['connections_max']} connections",
            remedy=hint_to_remedy(OPEN_FILES_HINT),
        )


def _check_reported_problems(arbitrator: ArbitratorFacts) -> Iterator[Finding]:
    """Repeat the problems that the CLI, the dashboard and notifications also report."""
    if arbitrator.status and not arbitrator.is_stock:
        for problem in find_problems(arbitrator.status):
            yield _problem_to_finding(arbitrator.where, problem)
    for problem in arbitrator.certificate_problems:
        yield _problem_to_finding(arbitrator.where, problem)


def _problem_to_finding(where: str, problem: ArbitratorProblem) -> Finding:
    remedy = hint_to_remedy(problem.hint, problem.command)
    evidence = f"last seen {format_datetime(problem.since)}" if problem.since else problem.reason
    return Finding(problem.kind, where, problem.text, evidence=evidence, remedy=remedy)


def _check_group(where: str, group: Group) -> Iterator[Finding]:
    if group.outdated_settings:
        yield Finding(
            FindingKind.SETTINGS_OUTDATED,
            where,
            "some settings here do not apply, "
            "because they were changed later on another arbitrator",
            evidence=", ".join(group.outdated_settings),
            remedy=("thirdvote config",),
        )
    if (advice := advise_on_addresses(group)) is not None:
        yield Finding(
            FindingKind.ARBITRATOR_ADDRESSES_DIFFER,
            where,
            advice.sentence,
            remedy=(f"# {advice.hint}",),
            assessed_level=ADVICE_SEVERITY,
        )


def _check_storage(arbitrator: ArbitratorFacts) -> Iterator[Finding]:
    file_system = arbitrator.file_system
    if file_system is None:
        return
    data_dir = arbitrator.data_dir
    # In a group, the ledger is in etcd, so votes do not depend on this disk.
    has_local_ledger = arbitrator.group is None

    if file_system.is_read_only:
        if has_local_ledger:
            consequence = "no vote is given that needs a new record"
        else:
            consequence = "new certificates and the history are lost"
        yield Finding(
            FindingKind.DATA_READ_ONLY,
            arbitrator.where,
            f"the file system of {data_dir} is read-only, so {consequence}",
            evidence=file_system.kind,
            remedy=hint_to_remedy(deployment.read_only_hint(Path(data_dir))),
        )

    if file_system.free_bytes < LOW_SPACE_BYTES:
        is_critical = has_local_ledger and file_system.free_bytes < MIN_FREE_BYTES
        if has_local_ledger:
            consequence = "Without free space, votes cannot be recorded"
        else:
            consequence = "Votes still move, but the history has gaps"
        yield Finding(
            FindingKind.DATA_FULL if is_critical else FindingKind.DATA_NEARLY_FULL,
            arbitrator.where,
            f"the file system of {data_dir} is nearly full. {consequence}",
            evidence=f"{file_system.free_bytes // MIB} MiB is free",
            remedy=(deployment.disk_usage_command(data_dir),),
        )

    # A voting arbitrator reports this itself, but a stopped one or a standby does not.
    if file_system.kind in MEMORY_KINDS and not arbitrator.status.get("data_in_memory"):
        hint = deployment.keep_on_disk_hint(data_dir, file_system.kind)
        problem = memory_problem(file_system.kind, hint, is_alone=has_local_ledger)
        yield _problem_to_finding(arbitrator.where, problem)

    if arbitrator.unstable_inodes and not arbitrator.settings.uses_etcd:
        yield _problem_to_finding(arbitrator.where, inode_problem(arbitrator.unstable_inodes))

    if arbitrator.ledger_problem:
        path = f"{data_dir.rstrip('/')}/{LEDGER_FILE}"
        yield Finding(
            FindingKind.LEDGER_DAMAGED,
            arbitrator.where,
            "the ledger is damaged, and no vote is given until it is moved away. "
            f"{ONE_TIME_WAIT_TEXT}",
            evidence=arbitrator.ledger_problem,
            remedy=(deployment.format_host_command(format_command("mv", path, f"{path}.broken")),),
        )


def _check_permissions(arbitrator: ArbitratorFacts) -> Iterator[Finding]:
    for file in arbitrator.files:
        excess_bits = find_excess_bits(file.mode, is_secret=file.is_secret)
        # corosync-qnetd's certificate database and status socket are shared with its group.
        if arbitrator.is_stock or (file.path.endswith(".sock") and not file.is_secret):
            excess_bits &= ~stat.S_IRWXG
        if not excess_bits:
            continue
        is_key = file.is_secret and not file.is_directory
        finding = Finding(
            FindingKind.KEY_OPEN if is_key else FindingKind.DATA_OPEN,
            arbitrator.where,
            f"other users can read or change {file.path}",
            evidence=f"mode {file.mode:04o}",
        )
        if file.is_directory and file.mode & stat.S_ISVTX:
            # Suggest no chmod or chown in a directory such as /tmp. Other programs rely on its
            # permissions, and own most of the files in it.
            hint = (
                "# move the arbitrator's files to a directory of its own, "
                f"and name it: --data {file.path}/thirdvote"
            )
            yield replace(finding, remedy=(hint,))
            return
        chmod = ("chmod", f"{file.mode & ~excess_bits:o}", file.path)
        # Another user may have planted a link, which root must not follow unasked.
        fix = () if file.is_linked else chmod
        yield replace(finding, remedy=(format_command(*chmod),), fix=fix)
    yield from _check_owner(arbitrator)


def _check_owner(arbitrator: ArbitratorFacts) -> Iterator[Finding]:
    # The manual's `docker cp` leaves the settings file with another owner.
    files = (file for file in arbitrator.files if not file.is_readable_input)
    foreign_file = next((file for file in files if file.owner_uid != arbitrator.owner_uid), None)
    if foreign_file is not None:
        yield Finding(
            FindingKind.DATA_OF_ANOTHER_USER,
            arbitrator.where,
            f"some files in {arbitrator.data_dir} belong to another user, "
            "so the arbitrator cannot use them",
            evidence=f"{foreign_file.path} belongs to user {foreign_file.owner_uid}, "
            f"the arbitrator's files to user {arbitrator.owner_uid}",
            remedy=(deployment.chown_command(arbitrator.data_dir, str(arbitrator.owner_uid)),),
        )
