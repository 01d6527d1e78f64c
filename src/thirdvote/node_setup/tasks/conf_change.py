"""Write a new corosync.conf on all nodes of a running cluster, and restore the old one on undo.

First the user updates the *manual nodes*, those that SSH does not reach. Then the file is backed up
and replaced on each other node, and Corosync reloads it. On Proxmox VE, only the first node is
written to, and the cluster file system copies the file to all others.

The difficult part is config_version, because Corosync exits at startup if another node has a higher
one. Suppose that the file has version 4. The change normally writes version 5, and an undo restores
the old text with this version:

    4   Corosync has not loaded the new file yet.
    6   Corosync may have loaded it. With version 4, a node that missed the undo could join with its
        newer file, and Proxmox VE's cluster file system accepts only a higher version anyway.
    4   Outside Proxmox VE, a manual node has not loaded the new file. With version 6 on the other
        nodes, its Corosync would exit the next time it starts.

For the same reason, both the change and its undo keep version 4 if there are manual nodes outside
Proxmox VE, and the cluster works even if they miss the change (`allows_mixed_configs`). This does
not apply if a killed run has left the files half written.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from thirdvote.errors import UserError
from thirdvote.node_setup.conf import cluster as conf_cluster
from thirdvote.node_setup.conf import conf_edit
from thirdvote.node_setup.conf.cluster import ConfiguredNode
from thirdvote.node_setup.conf.corosync_conf import ConfigDocument
from thirdvote.node_setup.execution.host import (
    RECEIVE_SCRIPT,
    TEMP_FILE_SCRIPT,
    CommandFailedError,
    Host,
    read_file,
    run_script,
    try_script,
)
from thirdvote.node_setup.execution.steps import SetupStep, undo_only_step
from thirdvote.node_setup.nodes import sbd
from thirdvote.node_setup.nodes.journal import BACKUP_SUFFIX, encode_conf, read_conf_file
from thirdvote.node_setup.nodes.running_cluster import (
    CONF_PATH,
    PROXMOX_CONF_PATH,
    find_conflicting_keys,
    read_cmap_value,
    reload,
)
from thirdvote.node_setup.tasks import manual_steps
from thirdvote.node_setup.tasks.context import SetupContext
from thirdvote.node_setup.tasks.manual_steps import ManualSteps

# Proxmox VE's cluster file system usually copies the file to all nodes in one second.
PROPAGATION_TIMEOUT_S = 20.0
RELOAD_TIMEOUT_S = 20.0

# The lock that Proxmox VE's own programs take for corosync.conf, and how long they wait for it.
# It is a directory in the cluster file system, so only one node can create it.
PROXMOX_LOCK = "/etc/pve/priv/lock/file-corosync_conf"
PROXMOX_LOCK_TIMEOUT_S = 10

# Tries to create the lock "$1" once a second, "$2" times. Setting the mtime to 0 asks the cluster
# file system to break a lock that is two minutes old.
_LOCK_SCRIPT = (
    'mkdir -p "${1%/*}"; for second in $(seq "$2"); do '
    'mkdir "$1" && exit; touch -c -d @0 "$1" 2> /dev/null; sleep 1; done; exit 1'
)

# Copies "$1" to "$2", unless that exists. An existing backup belongs to a killed run that this run
# resumes. See `journal.begin_run`.
_BACKUP_SCRIPT = (
    f'set -e; [ -e "$2" ] && exit; {TEMP_FILE_SCRIPT}"$2.new"; cp -p "$1" "$new"; mv -f "$new" "$2"'
)

# Replaces "$1" with "$2" bytes from stdin. If "$1" is a symbolic link, this replaces its target.
_WRITE_SCRIPT = (
    f'set -e; conf=$(readlink -f "$1"); {TEMP_FILE_SCRIPT}"$conf.new"; '
    f'cp -p "$conf" "$new"; {RECEIVE_SCRIPT}; mv -f "$new" "$conf"'
)

# The same two scripts for Proxmox VE, with the same arguments. They avoid `cp -p`, because owner
# and mode cannot be set in the cluster file system.
_PROXMOX_BACKUP_SCRIPT = (
    f'set -e; [ -e "$2" ] && exit; {TEMP_FILE_SCRIPT}"$2.new"; cat "$1" > "$new"; mv -f "$new" "$2"'
)
_PROXMOX_WRITE_SCRIPT = f'set -e; {TEMP_FILE_SCRIPT}"$1.new"; {RECEIVE_SCRIPT}; mv -f "$new" "$1"'


class ConfChange:
    """Builds the steps that apply one edit to corosync.conf on all nodes.

    Args:
        edit: Returns the new text for an old one. It is applied to each node's own file, so
            node-local settings are preserved.
        is_applied: Checks whether Corosync on a node uses the new settings.
        manual: What the user has to do on nodes that SSH does not reach.

    Attributes:
        new_text: The first node's file after the change.
    """

    def __init__(
        self,
        context: SetupContext,
        edit: Callable[[str], str],
        is_applied: Callable[[Host], bool],
        manual: ManualSteps,
    ) -> None:
        cluster = context.cluster
        self._context = context
        self._cluster = cluster
        self._edit = edit
        self._is_applied = is_applied
        self._manual = manual
        # With a higher version, a manual node that misses the change could not start Corosync.
        self._keep_version = (
            manual.allows_mixed_configs
            and bool(cluster.manual_nodes)
            and not cluster.is_proxmox
            and not cluster.is_half_written
        )
        self.new_text = _adjust_version(
            edit(cluster.conf_text), cluster.highest_version, self._keep_version
        )
        self._new_version = conf_cluster.parse_cluster(self.new_text).version
        # Whether Corosync may have loaded a new file, from this run or from a killed one.
        self._may_be_loaded = cluster.is_half_written
        # The text to restore on each node on which `_write_new` has got as far as writing.
        self._old_texts: dict[Host, str] = {}
        # SBD is inspected now, because a node may be unreachable during an undo.
        old_sync_ms = sbd.read_sync_timeout_ms(ConfigDocument(cluster.conf_text))
        sbd_configs = sbd.find_configs(cluster.hosts) if old_sync_ms else []
        self._old_sbd_conflict = sbd.describe_conflict(sbd_configs, old_sync_ms)

    def steps(self, before_writing: Sequence[SetupStep] = ()) -> list[SetupStep]:
        """Return the steps. `before_writing` runs after the manual nodes are done."""
        path = self._cluster.conf_path
        if self._cluster.is_proxmox:
            # The cluster file system copies the file to all other nodes, manual ones included.
            hosts = self._cluster.hosts[:1]
            text_to_copy = None
        else:
            hosts = self._cluster.hosts
            text_to_copy = self.new_text

        write_steps = [
            SetupStep(
                f"{host.name}: write {path} (backup: {path}{BACKUP_SUFFIX})",
                partial(self._write_new, host),
                undo=partial(self._restore_old, host),
                undo_description=f"{host.name}: restore {path}",
            )
            for host in hosts
        ]
        reload_description = "all nodes: reload corosync.conf"
        return [
            *manual_steps.build_steps(self._context, self._manual, text_to_copy),
            *before_writing,
            # Undos run in reverse order, so this reload comes after all files are restored.
            undo_only_step(self._reload_old, reload_description),
            *write_steps,
            SetupStep(reload_description, self._reload_new),
        ]

    def _write_new(self, host: Host) -> None:
        cluster = self._cluster
        path = cluster.conf_path
        with _proxmox_lock(host, path):
            file = read_conf_file(host, path, path)
            # If a killed run has left its edit on this node, start from that run's backup.
            old_text = "" if file is None else file.get_base_text(keep_edit=False)
            was_killed = cluster.journal_entry is not None
            if old_text != cluster.conf_text and find_conflicting_keys(
                old_text, cluster.conf_text, was_killed
            ):
                raise UserError(
                    f"somebody else has changed {path} on {host.name} in the meantime",
                    "look at it, then try again",
                )
            back_up_conf(host, path)
            self._old_texts[host] = old_text
            write_conf(host, path, conf_edit.with_version(self._edit(old_text), self._new_version))
        if cluster.is_proxmox:
            # Proxmox VE reloads the file as soon as it changes.
            self._may_be_loaded = True

    def _restore_old(self, host: Host) -> None:
        if host not in self._old_texts:
            return
        path = self._cluster.conf_path
        text = self._old_texts[host]
        needs_higher_version = self._undo_needs_higher_version()
        with _proxmox_lock(host, path):
            if needs_higher_version:
                text = conf_edit.with_version_after(text, self._new_version)
            write_conf(host, path, text)
        host.run("rm", "-f", f"{path}{BACKUP_SUFFIX}")

    def _undo_needs_higher_version(self) -> bool:
        """Return whether the restored file needs a new version. See the module docstring."""
        if not self._may_be_loaded:
            return False
        if self._cluster.is_proxmox:
            return True
        return not self._keep_version and not self._find_outdated_manual_nodes()

    def _reload_new(self) -> None:
        if self._cluster.is_proxmox:
            self._wait_for_propagation()
        self._may_be_loaded = True
        self._reload()

        # The other nodes load the file a moment later than the first.
        interruption = self._context.interruption
        lagging = interruption.wait_for_hosts(
            self._cluster.hosts, self._uses_new_file, RELOAD_TIMEOUT_S
        )
        if lagging:
            raise UserError(
                f"Corosync on {lagging.name} does not use the new file",
                f"on {lagging.name}: journalctl -u corosync",
            )
        if not interruption.wait(lambda: not self._find_outdated_manual_nodes(), RELOAD_TIMEOUT_S):
            names = manual_steps.format_names(self._find_outdated_manual_nodes())
            raise UserError(
                f"Corosync on {names} does not use the new file",
                "try again, and run everything that is shown there before you press Enter",
            )

    def _uses_new_file(self, host: Host) -> bool:
        version = self._new_version
        if version is not None and read_cmap_value(host, conf_edit.VERSION_KEY) != str(version):
            return False
        return self._is_applied(host)

    def _find_outdated_manual_nodes(self) -> list[ConfiguredNode]:
        """Return the manual nodes whose Corosync reports another version to the first node."""
        if self._new_version is None:
            return []
        outdated = []
        for node in self._cluster.manual_nodes:
            key = f"runtime.members.{node.node_id}.config_version"
            if read_cmap_value(self._cluster.hosts[0], key) != str(self._new_version):
                outdated.append(node)
        return outdated

    def _reload_old(self) -> None:
        if not self._may_be_loaded:
            return
        # Corosync may never have loaded the old file, so SBD has not reacted to it yet.
        if self._old_sbd_conflict:
            danger, remedy = self._old_sbd_conflict
            raise UserError(danger, f"{remedy}. Then reload the file: corosync-cfgtool -R")
        self._reload()

    def _reload(self) -> None:
        host = self._cluster.hosts[0]
        result = reload(host)
        if result.status:
            raise CommandFailedError(
                f"{host.name}: Corosync cannot reload its file: {result.last_line}",
                f"on {host.name}: journalctl -u corosync says why",
            )

    def _wait_for_propagation(self) -> None:
        expected = encode_conf(self.new_text)
        lagging = self._context.interruption.wait_for_hosts(
            self._cluster.hosts,
            lambda host: read_file(host, CONF_PATH) == expected,
            PROPAGATION_TIMEOUT_S,
        )
        if lagging:
            raise UserError(
                f"the cluster file system has not copied the new file to {lagging.name}",
                f"on {lagging.name}: systemctl status pve-cluster",
            )


@contextmanager
def _proxmox_lock(host: Host, path: str) -> Iterator[None]:
    """Keep Proxmox VE's own programs from changing the file. Do nothing on other clusters."""
    if path != PROXMOX_CONF_PATH:
        yield
        return
    result = try_script(host, _LOCK_SCRIPT, PROXMOX_LOCK, str(PROXMOX_LOCK_TIMEOUT_S))
    if result.status:
        hint = "if another program is changing the file, try again in two minutes"
        raise UserError(f"{host.name}: {path} cannot be locked: {result.last_line}", hint)
    try:
        yield
    finally:
        host.run("rmdir", PROXMOX_LOCK)


def back_up_conf(host: Host, path: str) -> None:
    """Back up corosync.conf, unless a killed run has already done so."""
    script = _PROXMOX_BACKUP_SCRIPT if path == PROXMOX_CONF_PATH else _BACKUP_SCRIPT
    run_script(host, script, path, f"{path}{BACKUP_SUFFIX}", action=f"making a backup of {path}")


def write_conf(host: Host, path: str, text: str) -> None:
    """Replace corosync.conf atomically."""
    data = encode_conf(text)
    script = _PROXMOX_WRITE_SCRIPT if path == PROXMOX_CONF_PATH else _WRITE_SCRIPT
    run_script(host, script, path, str(len(data)), data=data, action=f"writing {path}")


def _adjust_version(text: str, highest_version: int | None, keep_version: bool) -> str:
    """Return `text` with a version above the cluster's highest, or equal if `keep_version`."""
    version = conf_cluster.parse_cluster(text).version
    if version is None or highest_version is None:
        return text
    if keep_version:
        return conf_edit.with_version(text, highest_version)
    if version > highest_version:
        return text
    return conf_edit.with_version_after(text, highest_version)
