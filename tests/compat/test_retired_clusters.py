"""Tests that the last release opens the file in which a cluster is marked as revoked."""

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

pytestmark = pytest.mark.slow

READ_SCRIPT = """
import pathlib, sys
from thirdvote.arbitrator.clusters.metadata_file import _read_file
content = _read_file(pathlib.Path(sys.argv[1]))
assert not content.is_corrupt and [cluster.label for cluster, _ in content.lines] == ["office"]
"""


def test_mark_does_not_damage_the_file_after_a_rollback(tmp_path):
    retirement = Retirement(RetirementKind.REVOKED, ("192.0.2.1",))
    cluster = SavedCluster(
        "office", b"", NO_LEARNED_NAMES, None, ClusterRecord(retirement=retirement)
    )
    path = tmp_path / "names.jsonl"
    path.write_text("".join(metadata_file._serialize([cluster])))
    source = export_source(LAST_RELEASE, tmp_path)

    environment = os.environ | {"PYTHONPATH": str(source)}
    subprocess.run([sys.executable, "-c", READ_SCRIPT, path], env=environment, check=True)
