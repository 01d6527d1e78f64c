"""Guide the user through a change on *manual nodes*: those that SSH does not reach (`--by-hand`).

The run puts the necessary files into a directory on the first node, prints the commands to run on
the manual nodes, and waits for confirmation.

For example, removing the device prints this outside Proxmox VE (shortened here):

    copy the folder …/for-other-nodes from node1 to …/thirdvote-join on node2, then run there, …:
      (cd /etc/corosync/thirdvote-join && sha256sum -c SHA256SUMS) &&
      systemctl disable --now corosync-qdevice &&
      cp -p /etc/corosync/corosync.conf /etc/corosync/corosync.conf.before-thirdvote &&
      cp /etc/corosync/thirdvote-join/corosync.conf /etc/corosync/corosync.conf &&
      rm -r /etc/corosync/thirdvote-join &&
      echo ready

The `for_*` functions supply the commands that depend on the task, here the second one.
`build_steps` adds the others.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from thirdvote.core.portable.grammar import has_or_have
from thirdvote.core.portable.wrapping import Verbatim
from thirdvote.node_setup.conf.cluster import ConfiguredNode
from thirdvote.node_setup.execution.host import QDEVICE_UNIT, Host, run_script, write_file
from thirdvote.node_setup.execution.steps import SetupStep, undo_only_step
from thirdvote.node_setup.nodes import journal, node_files, sbd
from thirdvote.node_setup.nodes.certificates import (
    CERTUTIL,
    DATABASE_PATH,
    PEM_DIRECTORY,
    has_database,
)
from thirdvote.node_setup.nodes.journal import BACKUP_SUFFIX, encode_conf
from thirdvote.node_setup.nodes.running_cluster import CONF_PATH, RELOAD_COMMAND, RunningCluster
from thirdvote.node_setup.tasks.context import SetupContext

# A temporary directory on the first node. Only root can read its files, which include a key.
EXPORT_DIRECTORY = f"{PEM_DIRECTORY}/for-other-nodes"

# Where the user copies that directory to on the manual nodes.
IMPORT_DIRECTORY = "/etc/corosync/thirdvote-join"

CONF_FILE = "corosync.conf"
ARCHIVE_FILE = "certificates.tar"

# The checksums detect an incomplete copy, or one in the wrong place.
CHECKSUM_FILE = "SHA256SUMS"

# The database is moved here first, because Corosync's tool does not overwrite an existing one.
OLD_DATABASE = f"{DATABASE_PATH}{journal.REPLACED_SUFFIX}"

# Shell patterns for the certificate directories and their backups.
CERTIFICATE_GLOB = f"{DATABASE_PATH}* {PEM_DIRECTORY}*"

# Unlike `enable --now`, this also restarts a daemon that is running with old settings.
START_COMMAND = f"systemctl enable {QDEVICE_UNIT} && systemctl restart {QDEVICE_UNIT}"

# This does nothing on a node that runs `thirdvote node` instead.
RESTART_COMMAND = f"systemctl try-restart {QDEVICE_UNIT}"

# The commands are chained with `&&`, so this word is printed only if all of them succeed.
READY_MARKER = "ready"

_STOP_COMMAND = f"systemctl disable --now {QDEVICE_UNIT}"
_REINSTALL_HINT = "# to restore the deleted files, run tune with --by-hand"
_DATABASE_PARENT = DATABASE_PATH.rpartition("/")[0]
_BACKUP_SCRIPT = (
    f"if [ -e {DATABASE_PATH} ]; then rm -rf {OLD_DATABASE}; mv {DATABASE_PATH} {OLD_DATABASE}; fi"
)
_RESTORE_SCRIPT = (
    f"if [ -e {OLD_DATABASE} ]; then rm -rf {DATABASE_PATH}; mv {OLD_DATABASE} {DATABASE_PATH}; fi"
)

# Returns file contents by name.
FileSource = Callable[[], Mapping[str, bytes]]


@dataclass(frozen=True, slots=True)
class ManualSteps:
    """The commands for each manual node, apart from those that install corosync.conf."""

    commands: Sequence[str]
    undo: Sequence[str]
    # The files that the commands expect in `IMPORT_DIRECTORY`. This is called late, because
    # earlier steps create some of them.
    files: FileSource | None
    # Whether the cluster works if only some nodes have the new corosync.conf. If so, its
    # config_version is not raised: Corosync exits at startup if another node has a higher one.
    allows_mixed_configs: bool


def build_steps(
    context: SetupContext, manual: ManualSteps, conf_text: str | None
) -> list[SetupStep]:
    """Return the steps that export the files, print the commands and wait for the user.

    `conf_text` is the new corosync.conf, or None if the user does not have to copy it.
    """
    if not context.cluster.manual_nodes:
        return []
    host = context.cluster.hosts[0]
    names = format_names(context.cluster.manual_nodes)
    has_files = conf_text is not None or manual.files is not None

    # The nodes are inspected now, because they may be unreachable during an undo.
    copy_hint = ""
    if conf_text is not None:
        copy_hint = sbd.guard_cluster_hint(
            f"copy {CONF_PATH} from {host.name} to {names}, then ",
            context.cluster.hosts,
            context.cluster.conf_text,
        )
    undo_step = undo_only_step(
        partial(_print_undo_instructions, context, manual, copy_hint),
        f"{names}: the steps that were done by hand",
    )
    wait_step = SetupStep(
        f"{names}: wait until you have run the commands there",
        partial(_instruct_and_wait, context, manual, conf_text, has_files),
    )
    if not has_files:
        return [undo_step, wait_step]

    cleanup_step = SetupStep(
        f"{host.name}: delete {EXPORT_DIRECTORY}", partial(_delete_export, host)
    )
    export_step = SetupStep(
        f"{host.name}: put the files for {names} into {EXPORT_DIRECTORY}",
        partial(_export_files, host, manual, conf_text),
        undo=cleanup_step.do,
        undo_description=cleanup_step.description,
    )
    return [undo_step, export_step, wait_step, cleanup_step]


def _export_files(host: Host, manual: ManualSteps, conf_text: str | None) -> None:
    files = dict(manual.files()) if manual.files else {}
    if conf_text is not None:
        files[CONF_FILE] = encode_conf(conf_text)
    checksums = [f"{hashlib.sha256(data).hexdigest()}  {name}\n" for name, data in files.items()]
    files[CHECKSUM_FILE] = "".join(checksums).encode()
    for name, data in files.items():
        write_file(host, f"{EXPORT_DIRECTORY}/{name}", data, 0o600)


def _delete_export(host: Host) -> None:
    run_script(host, 'rm -rf "$1"', EXPORT_DIRECTORY, action=f"deleting {EXPORT_DIRECTORY}")


def _instruct_and_wait(
    context: SetupContext, manual: ManualSteps, conf_text: str | None, has_files: bool
) -> None:
    nodes = context.cluster.manual_nodes
    names = format_names(nodes)
    commands = list(manual.commands)
    if conf_text is not None:
        commands.append(f"cp -p {CONF_PATH} {CONF_PATH}{BACKUP_SUFFIX}")
        commands.append(f"cp {IMPORT_DIRECTORY}/{CONF_FILE} {CONF_PATH}")
    if has_files:
        commands.insert(0, f"(cd {IMPORT_DIRECTORY} && sha256sum -c {CHECKSUM_FILE})")
        commands.append(f"rm -r {IMPORT_DIRECTORY}")
        source = context.cluster.hosts[0].name
        intro = (
            f"copy the folder {EXPORT_DIRECTORY} from {source} "
            f"to {IMPORT_DIRECTORY} on {names}, then "
        )
    else:
        intro = f"on {names}, "
    if conf_text is not None:
        intro = sbd.guard_cluster_hint(intro, context.cluster.hosts, conf_text, manual_nodes=names)

    in_turn = ", on one node at a time" if len(nodes) > 1 else ""
    lines = [f"{command} &&" for command in commands] + [f"echo {READY_MARKER}"]
    _print_commands(context, f"{intro}run there, as root{in_turn}, all lines together:", lines)
    context.confirm(
        f"press Enter when {names} {has_or_have(nodes)} printed {READY_MARKER!r} "
        "(Ctrl-C undoes everything): "
    )


def _print_undo_instructions(context: SetupContext, manual: ManualSteps, copy_hint: str) -> None:
    names = format_names(context.cluster.manual_nodes)
    heading = f"if you have already run something on {names}: {copy_hint}"
    commands = [f"rm -rf {IMPORT_DIRECTORY}"]
    if copy_hint:
        commands.append(" ".join(RELOAD_COMMAND))
    _print_commands(context, f"{heading}run there, as root:", [*commands, *manual.undo])


def _print_commands(context: SetupContext, heading: str, commands: Sequence[str]) -> None:
    context.print_line(heading)
    for command in commands:
        context.print_line(Verbatim(f"  {command}"))


def format_names(nodes: Sequence[ConfiguredNode]) -> str:
    """Return the nodes' labels, separated by commas."""
    return ", ".join(node.label for node in nodes)


def start_step(context: SetupContext) -> SetupStep:
    """Return a step that asks the user to start the daemon on the manual nodes."""

    def print_instructions() -> None:
        for node in context.cluster.manual_nodes:
            context.print_line(f"{node.label}: now run there, as root: {START_COMMAND}")

    return SetupStep("", print_instructions)


def for_join(cluster: RunningCluster, arbitrator: str, files: FileSource) -> ManualSteps:
    """Return the commands for a new device. `files` provides ca.crt and qdevice-net-node.p12."""
    commands = [
        *_install_commands(cluster, arbitrator),
        f"{CERTUTIL} -i -c {IMPORT_DIRECTORY}/ca.crt",
        f"{CERTUTIL} -m -c {IMPORT_DIRECTORY}/qdevice-net-node.p12",
    ]
    has_device = cluster.config.device is not None
    if has_device or any(has_database(host) for host in cluster.hosts):
        # The manual nodes probably have certificates too, which an undo must restore.
        commands.insert(0, _BACKUP_SCRIPT)
        undo = [_RESTORE_SCRIPT, START_COMMAND if has_device else _STOP_COMMAND]
    else:
        undo = [_STOP_COMMAND, f"rm -rf {DATABASE_PATH}", *_delete_commands(cluster)]
    return ManualSteps(commands, undo, _with_node_files(cluster, files), allows_mixed_configs=False)


def for_repair(cluster: RunningCluster, files: FileSource) -> ManualSteps:
    """Return the commands that install another node's certificate, from an archive in `files`."""
    unpack = (
        f"mkdir -p {_DATABASE_PARENT} && "
        f"tar -xf {IMPORT_DIRECTORY}/{ARCHIVE_FILE} -C {_DATABASE_PARENT}"
    )
    return ManualSteps(
        commands=[*_install_commands(cluster), _BACKUP_SCRIPT, unpack],
        undo=[_RESTORE_SCRIPT],
        files=_with_node_files(cluster, files),
        allows_mixed_configs=False,
    )


def for_removal(cluster: RunningCluster) -> ManualSteps:
    """Return the commands that remove the device."""
    commands = [_STOP_COMMAND, *_delete_commands(cluster)]
    undo = [START_COMMAND, _REINSTALL_HINT] if _select_files(cluster) else [START_COMMAND]
    return ManualSteps(commands, undo, files=None, allows_mixed_configs=False)


def for_tuning(
    cluster: RunningCluster, set_new: Sequence[str] = (), set_old: Sequence[str] = ()
) -> ManualSteps:
    """Return the commands for `tune`.

    `set_new` and `set_old` are commands that set the timeouts in the running Corosync. Without
    them, the daemon is not restarted.
    """
    files = _select_files(cluster)
    return ManualSteps(
        commands=_install_commands(cluster) + _chain_with_restart(set_new),
        undo=_chain_with_restart(set_old),
        files=partial(node_files.read_sources, files) if files else None,
        allows_mixed_configs=True,
    )


def _chain_with_restart(commands: Sequence[str]) -> list[str]:
    return [" && ".join([*commands, RESTART_COMMAND])] if commands else []


def _select_files(cluster: RunningCluster) -> Sequence[node_files.NodeFile]:
    """Return the helper files for manual nodes, which presumably run the first node's system."""
    return node_files.select_files(cluster.hosts[0], is_proxmox=cluster.is_proxmox)


def _with_node_files(cluster: RunningCluster, files: FileSource) -> FileSource:
    return lambda: {**files(), **node_files.read_sources(_select_files(cluster))}


def _install_commands(cluster: RunningCluster, arbitrator: str = "") -> list[str]:
    return node_files.install_commands(IMPORT_DIRECTORY, _select_files(cluster), arbitrator)


def _delete_commands(cluster: RunningCluster) -> list[str]:
    return node_files.delete_commands(_select_files(cluster))
