"""Tests that limits, revocations, nodes' reports and named targets survive updates and restores."""

import json

import pytest

from tests.compat.archives import export_source, unpack
from tests.compat.make_data import (
    NODE_REPORT,
    OFF_LIMIT_S,
    PASSPHRASE,
    SAVED_NAME,
    SAVED_URL,
    request,
    thirdvote,
)
from tests.compat.releases import COMPAT_DIR, LAST_RELEASE, RELEASES_SINCE_0_11, release_cases
from tests.support.servers.arbitrator_process import arbitrator_process
from thirdvote.arbitrator.ledger.file import LedgerFile
from thirdvote.core.settings import Settings
from thirdvote.dashboard.notify.targets.parsing import load_targets


@pytest.fixture(params=release_cases(RELEASES_SINCE_0_11))
def release(request):
    return request.param


@pytest.fixture
def data(release, tmp_path):
    """The release's data directory."""
    unpack((COMPAT_DIR / release / "data.tar.gz").read_bytes(), tmp_path / "recorded")
    return tmp_path / "recorded" / "data"


def read_metadata(data):
    _header, *entries = map(json.loads, (data / "names.jsonl").read_text().splitlines())
    return {entry["cluster"]: entry for entry in entries}


def assert_metadata_intact(data, recorded):
    """Check that an arbitrator uses the metadata, and stores all of it when it saves a change."""
    with arbitrator_process(data.parent, "--tls", "on") as arbitrator:
        limits = request(arbitrator, "may-be-off", "depot")["off_limits"]
        offline = request(arbitrator, "snapshot", None)["snapshot"]["absent"]
        request(arbitrator, "name-nodes", "new", names=[{"node": 1, "name": "pve1"}])

    assert [(limit["node"], limit["for_s"]) for limit in limits] == [(1, OFF_LIMIT_S)]
    assert [cluster["name"] for cluster in offline if cluster["revoked"]] == ["attic"]
    rewritten = read_metadata(data)
    del rewritten["new"]
    assert rewritten == recorded
    assert rewritten["depot"]["times"]["nodes"][1]["consensus"] == NODE_REPORT["consensus"]


@pytest.mark.slow
def test_metadata_survives_an_update_and_a_rollback(data, tmp_path, monkeypatch):
    recorded = read_metadata(data)
    assert_metadata_intact(data, recorded)

    monkeypatch.setenv("PYTHONPATH", str(export_source(LAST_RELEASE, tmp_path / "last")))
    assert_metadata_intact(data, recorded)


@pytest.mark.slow
def test_metadata_survives_a_restore(release, data, tmp_path):
    (tmp_path / "passphrase").write_text(PASSPHRASE)
    options = ("--passphrase-file", tmp_path / "passphrase", "--data", tmp_path / "data")
    thirdvote("restore", COMPAT_DIR / release / "sealed.bin", *options)

    assert_metadata_intact(tmp_path / "data", read_metadata(data))
    assert_target_intact(tmp_path / "data")


def assert_target_intact(data):
    (target,) = load_targets(Settings(str(data)))
    assert (target.name, target.url) == (SAVED_NAME, SAVED_URL)


def test_named_target_survives_an_update(data):
    assert_target_intact(data)


def test_unflushed_node_survives_an_update(data):
    ledger = LedgerFile(data / "ledger.db")
    records = ledger.open().records
    ledger.close()

    assert records[b"depot"].unflushed == {2}
