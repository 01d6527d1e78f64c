"""Tests that the last release opens the file with a cluster's retirement and timeouts."""

import os
import subprocess
import sys

import pytest

from tests.compat.archives import export_source
from tests.compat.releases import LAST_RELEASE
from thirdvote.arbitrator.clusters import metadata_file
from thirdvote.arbitrator.clusters.cluster_records import (
    ClusterRecord,
    Retirement,
    RetirementKind,
    SavedCluster,
)
from thirdvote.arbitrator.clusters.node_names import NO_LEARNED_NAMES
from thirdvote.core.portable.reported_timeouts import ReportedTimeouts

pytestmark = pytest.mark.slow

READ_SCRIPT = """
import pathlib, sys
from thirdvote.arbitrator.metadata_file import _read_file
content = _read_file(pathlib.Path(sys.argv[1]))
assert not content.is_corrupt and [cluster.name for cluster in content.clusters] == ["office"]
timeouts = content.clusters[0].timeouts
assert (timeouts.token_ms, timeouts.longest_token_ms) == (5_000, 10_000)
"""


def test_record_survives_a_rollback(tmp_path):
    retirement = Retirement(RetirementKind.REVOKED, ("192.0.2.1",))
    timeouts = ReportedTimeouts(5_000, 2_000, 30_000, consensus_ms=12_000)
    cluster = SavedCluster(
        "office", b"office", NO_LEARNED_NAMES, timeouts, ClusterRecord(retirement=retirement)
    )
    path = tmp_path / "names.jsonl"
    path.write_text("".join(metadata_file._serialize([cluster])))
    source = export_source(LAST_RELEASE, tmp_path)

    environment = os.environ | {"PYTHONPATH": str(source)}
    subprocess.run([sys.executable, "-c", READ_SCRIPT, path], env=environment, check=True)
