"""Tests with real mounts for a data directory that loses its changes at each boot."""

import os
import shutil
import subprocess
from contextlib import ExitStack, closing, contextmanager

import pytest

from tests.support.rights import needs_mount
from tests.support.samples.ledgers import WEB, create_ledger_file, make_record
from tests.support.servers.arbitrator_process import arbitrator_process
from thirdvote.arbitrator.ledger.file import LedgerFile
from thirdvote.common.system import mounts
from thirdvote.common.system.storage import MEMORY_OVERLAY, detect_memory_storage
from thirdvote.explain.health.arbitrator_health import find_problems

pytestmark = [
    pytest.mark.slow,
    needs_mount,
]


@contextmanager
def mounted(target, *arguments):
    """Run `mount` with these arguments for `target`, and unmount it afterwards."""
    target.mkdir(exist_ok=True)
    subprocess.run(["mount", *map(str, arguments), str(target)], check=True)
    try:
        yield target
    finally:
        subprocess.run(["umount", "--lazy", str(target)], check=True)


@contextmanager
def overlay(sd_card, upper_type, *, is_hidden=False):
    """Cover `sd_card` with an overlay. Its writable layer is on the disk if `upper_type` is None.

    `is_hidden` makes the layer's path unreachable, as it is in a container.
    """
    layers = sd_card.with_name("layers")
    with ExitStack() as stack:
        if upper_type is not None:
            stack.enter_context(mounted(layers, "-t", upper_type, "memory"))
        (layers / "upper").mkdir(parents=True)
        (layers / "work").mkdir()
        options = f"lowerdir={sd_card},upperdir={layers}/upper,workdir={layers}/work"
        stack.enter_context(mounted(sd_card, "-t", "overlay", "-o", options, "overlayroot"))
        if is_hidden:
            stack.enter_context(mounted(layers, "-t", "tmpfs", "cover"))
        yield


@pytest.fixture
def sd_card(tmp_path):
    """A data directory on a real disk, which stands for an SD card."""
    file_system = subprocess.check_output(["stat", "-f", "-c", "%T", tmp_path], text=True).strip()
    if file_system not in ("ext2/ext3", "xfs", "btrfs"):
        pytest.skip("the temporary directory is not on a plain disk")
    path = tmp_path / "data"
    path.mkdir(mode=0o700)
    return path


def open_ledger(directory):
    with closing(LedgerFile(directory / "ledger.db")) as ledger:
        return ledger.open()


@pytest.mark.parametrize("fs_type", ["tmpfs", "ramfs"])
def test_memory_file_system_is_detected(sd_card, fs_type):
    assert detect_memory_storage(sd_card) is None
    with mounted(sd_card, "-t", fs_type, "log2ram"):
        assert detect_memory_storage(sd_card) == fs_type


def test_zram_is_detected(sd_card, tmp_path, monkeypatch):
    device = subprocess.check_output(
        ["findmnt", "-nvo", "SOURCE", "-T", sd_card], text=True
    ).strip()
    fake_mountinfo = tmp_path / "mountinfo"
    fake_mountinfo.write_text(
        mounts.MOUNTINFO_PATH.read_text().replace(f" {device} ", " /dev/zram1 ")
    )
    monkeypatch.setattr(mounts, "MOUNTINFO_PATH", fake_mountinfo)

    assert detect_memory_storage(sd_card) == "zram"


@pytest.mark.parametrize("is_hidden", [False, True])
@pytest.mark.parametrize(("upper_type", "expected"), [("tmpfs", MEMORY_OVERLAY), (None, None)])
def test_writable_layer_decides_for_an_overlay(sd_card, tmp_path, upper_type, expected, is_hidden):
    (sd_card / "volume").mkdir()
    with overlay(sd_card, upper_type, is_hidden=is_hidden):
        assert detect_memory_storage(sd_card) == expected
        with mounted(tmp_path / "container", "--bind", sd_card / "volume") as volume:
            assert detect_memory_storage(volume) == expected


def test_disk_mounted_inside_an_overlay_is_fine(sd_card, tmp_path):
    (tmp_path / "usb").mkdir()
    with (
        overlay(sd_card, upper_type="tmpfs"),
        mounted(sd_card / "usb", "--bind", tmp_path / "usb") as usb,
    ):
        assert detect_memory_storage(usb) is None


def test_ledger_below_an_overlay_is_stale_at_each_boot(sd_card):
    create_ledger_file(sd_card / "ledger.db")
    for _boot in range(2):
        with (
            overlay(sd_card, upper_type="tmpfs"),
            closing(LedgerFile(sd_card / "ledger.db")) as ledger,
        ):
            loaded = ledger.open()
            assert loaded.records == {WEB: make_record(1, 2)}
            assert loaded.is_stale
            assert "in memory" in loaded.incomplete_reason
            # The next boot must not see this change.
            ledger.write({WEB: make_record(2)})
            ledger.mark_complete()


def test_restart_without_a_boot_keeps_the_ledger(sd_card):
    with overlay(sd_card, upper_type="tmpfs"):
        create_ledger_file(sd_card / "ledger.db")
        assert not open_ledger(sd_card).incomplete_reason


def test_ledger_copied_back_into_memory_is_stale(sd_card, tmp_path):
    """log2ram does this, and a new tmpfs can give the copy the same inode."""
    saved = tmp_path / "saved"
    with mounted(sd_card, "-t", "tmpfs", "log2ram"):
        create_ledger_file(sd_card / "ledger.db")
        if os.statvfs(sd_card).f_fsid == 0:
            pytest.skip("tmpfs has no ID before Linux 5.13")
        shutil.copytree(sd_card, saved)
    with mounted(sd_card, "-t", "tmpfs", "log2ram"):
        for name in ("ledger.db", "ledger.generation"):
            shutil.copy(saved / name, sd_card)
        assert open_ledger(sd_card).is_stale


def test_status_reports_an_overlay(sd_card, tmp_path):
    create_ledger_file(sd_card / "ledger.db")
    with (
        overlay(sd_card, upper_type="tmpfs"),
        arbitrator_process(tmp_path, "--tls", "off") as arbitrator,
    ):
        status = arbitrator.status()

    assert not status["ledger"]["past_complete"]
    (problem,) = find_problems(status)
    assert problem.kind.id == "data-in-memory"
    assert "disable the overlay" in problem.hint
