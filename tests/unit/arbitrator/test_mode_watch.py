"""Tests for the periodic check of the modes of the arbitrator's files."""

from tests.support.loop_clock import wait_until
from thirdvote.arbitrator import mode_watch
from thirdvote.core.settings import Settings


async def test_lasting_warning_is_logged_once(tmp_path, monkeypatch):
    monkeypatch.setattr(mode_watch, "CHECK_INTERVAL_S", 0.001)
    (tmp_path / "group.key").touch()
    (tmp_path / "group.key").chmod(0o644)
    tmp_path.chmod(0o755)
    events = []
    watcher = mode_watch.ModeWatcher(Settings(data=str(tmp_path)), events.append)

    watcher.start()
    try:
        await wait_until(lambda: watcher.warnings)
        first_warnings = watcher.warnings
        await wait_until(lambda: watcher.warnings is not first_warnings)
    finally:
        watcher.stop()

    (warning,) = watcher.warnings
    assert [event.text for event in events] == [warning.text]
