"""The life cycle of a group member: stand by, lead once elected, and resign.

`GroupMember` runs the election in the background, while the process goes through these phases:

1. Stand by, with the port for nodes closed, until this arbitrator may lead (`standby.py`).
2. Download the group's shared files, such as its certificates, once more.
3. Open the port, and vote until stopped or deposed (`process.py`).
4. Resign, once all connections to nodes are closed.

A request to stop, or an error, skips to the last phase. A process leads at most once: in order to
stand by again, it restarts. One event loop runs throughout, so the election is not interrupted when
the role changes.
"""

from __future__ import annotations

import asyncio
import gc

from thirdvote.arbitrator.certificates import CertificatePreloader
from thirdvote.arbitrator.process import GC_THRESHOLDS, SettingsLoader, loop_factory
from thirdvote.common.net.tcp import listen_tcp
from thirdvote.common.system.tasks import run_in_thread
from thirdvote.common.system.tracebacks import handle_loop_exception
from thirdvote.core.settings import Settings
from thirdvote.errors import UserError
from thirdvote.extras.group.member import GroupMember

# Imported while standing by, so that taking over is quick.
from thirdvote.extras.group.process import lead
from thirdvote.extras.group.standby import StandbyArbitrator, notify_last_arbitrator_down


def run_in_group(settings: Settings, reload: SettingsLoader | None) -> bool:
    """Stand by until elected, then lead. Return whether the process must restart as a standby.

    Raises:
        UserError: If this arbitrator cannot take part in the group, or cannot start leading.
    """
    # The imports are done, and a standby may never start the service that would set these.
    gc.set_threshold(*GC_THRESHOLDS)
    member = GroupMember(settings)
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        runner.get_loop().set_exception_handler(handle_loop_exception)
        error = runner.run(_run_member(settings, reload, member)) or member.fatal_error
    if error is not None:
        notify_last_arbitrator_down(settings, member, error)
        raise error
    return not member.will_exit


async def _run_member(
    settings: Settings, reload: SettingsLoader | None, member: GroupMember
) -> UserError | None:
    """Run the member until it has resigned, and return the error that ended it, if any."""
    certificates = CertificatePreloader(settings)
    member.start()
    try:
        standby = StandbyArbitrator(settings, member, reload, certificates.start)
        try:
            # The previous leader may have changed the shared files just before it stopped.
            if await standby.run() and await member.files.sync_while(member.may_send):
                with listen_tcp(
                    settings.listen_host,
                    settings.listen_port,
                    settings.listen_family,
                    settings.limits.listen_backlog,
                ) as port:
                    # Nodes that connect in the meantime wait in the listen backlog.
                    loaded = await run_in_thread(certificates.finish)
                    await member.prepare_signing()
                    await standby.close()
                    # The process may have been asked to stop during these awaits.
                    if not member.is_ending:
                        await lead(settings, port, reload, member, loaded)
        finally:
            await standby.close()
    except UserError as error:
        member.request_shutdown()
        return error
    except BaseException:
        member.request_shutdown()
        raise
    finally:
        # A leader does not resign until it has been told this, and `close` waits for it to resign.
        member.on_connections_closed()
        await member.close()
    return None
