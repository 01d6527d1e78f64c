"""Tests that the last release can use migrated files, and that they survive a second update."""

import json
import os
import subprocess
import sys

import pytest

from tests.compat.archives import export_source, unpack
from tests.compat.releases import COMPAT_DIR, LAST_RELEASE, RELEASES, release_cases

pytestmark = pytest.mark.slow

# Prints the events, alerts and queued messages in a data directory. With "write", it first adds an
# event to both histories, and opens the outbox as the sending process does.
DUMP_SCRIPT = """
import json, sqlite3, sys
from contextlib import closing
from pathlib import Path
from thirdvote.common.history.history_file import HistoryFile, HistoryQuery, read_events
from thirdvote.core.model.event_details import EventDetails
from thirdvote.core.model.events import LogEvent
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.notify.targets.parsing import Target
from thirdvote.dashboard.state.store_file import StoreFile
from thirdvote.types import LogLevel

data = Path(sys.argv[1])
outbox = Outbox(data)
alerts = sorted(map(repr, outbox.load().items()))
with closing(sqlite3.connect(outbox.path)) as database:
    keys = [key for (key,) in database.execute("SELECT DISTINCT target FROM waiting ORDER BY 1")]
# The stored keys are hashes of the URLs, which this script does not know.
Target.key = property(lambda target: target.url)
targets = [Target("name", key) for key in keys]
files = [HistoryFile(data / "history.db", 999, 999), StoreFile(data / "dashboard.db", 999)]
for file in files:
    if "write" in sys.argv:
        file.append([LogEvent(LogLevel.INFO, "quorum", "new", details=EventDetails(quorate=True))])
        outbox.keep_only(targets)
    file.close()

dump = {"alerts": alerts}
dump["queues"] = [
    (target.key, message.id, message.time, item.cluster, item.is_urgent, item.title, item.lines)
    for target in targets
    for message in outbox.get_due_messages(target, float("inf"))
    for item in message.items
]
for name in ("history.db", "dashboard.db"):
    pages = read_events(data / name, HistoryQuery(limit=999))
    dump[name] = [event for page in pages for event in json.loads(page)]
print(json.dumps(dump))
"""


@pytest.fixture(scope="module")
def last_source(tmp_path_factory):
    return export_source(LAST_RELEASE, tmp_path_factory.mktemp("release"))


def unpack_data(release, directory):
    unpack((COMPAT_DIR / release / "data.tar.gz").read_bytes(), directory)
    return directory / "data"


def dump(data, *arguments, source=None):
    """Run `DUMP_SCRIPT` with the code in `source`, or else with the current code."""
    environment = os.environ if source is None else os.environ | {"PYTHONPATH": str(source)}
    command = [sys.executable, "-c", DUMP_SCRIPT, data, *arguments]
    return json.loads(subprocess.check_output(command, env=environment))


@pytest.mark.parametrize("release", release_cases(RELEASES))
def test_update_rollback_and_update_lose_nothing(release, last_source, tmp_path):
    expected = dump(unpack_data(release, tmp_path / "unmigrated"), source=last_source)
    data = unpack_data(release, tmp_path / "migrated")

    assert dump(data) == expected
    after_rollback = dump(data, "write", source=last_source)
    assert dump(data) == after_rollback

    for name in ("history.db", "dashboard.db"):
        assert after_rollback[name].pop()["text"] == "new"
    assert after_rollback == expected
