"""Tests that the generated man page, completions and settings file match the program."""

import re
import shutil
import subprocess

import pytest

from scripts.release import package_files
from thirdvote.cli.main import MODULES
from thirdvote.core.settings.options import OPTIONS
from thirdvote.core.settings.sources import ConfigFile, resolve


def resolve_file(text, default_data="/var/lib/thirdvote"):
    """Resolve the settings from a file with this text, or from no file if it is None."""
    file = None if text is None else ConfigFile("f", text)
    return resolve(flags={}, environ={}, file=file, default_data=default_data)


def test_unedited_settings_file_changes_nothing():
    assert resolve_file(package_files.build_settings_file()) == resolve_file("")


def test_settings_file_shows_the_real_defaults():
    option_lines = re.findall(r"^#(\S.*)", package_files.build_settings_file(), re.MULTILINE)
    names = [line.split(" = ")[0] for line in option_lines]
    assert names == [option.name for option in OPTIONS]

    # The header says that only values in capitals are placeholders.
    lines_with_default = [line for line in option_lines if not re.search(r'"[A-Z]+"$', line)]
    uncommented = resolve_file("\n".join(lines_with_default), default_data="/elsewhere")
    assert uncommented.settings == resolve_file(None).settings


def test_man_page_lists_every_command_and_option():
    page = package_files.build_man_page().replace("\\-", "-")
    assert [name for name in MODULES if f'.SS "thirdvote {name}' not in page] == []
    assert [option.name for option in OPTIONS if f".B --{option.name} " not in page] == []


def test_man_page_has_the_manuals_exit_statuses():
    section = package_files.build_man_page().partition(".SH EXIT STATUS")[2].partition(".SH")[0]
    meanings = dict(re.findall(r"^\.B (\d+)\n(.*)", section, re.MULTILINE))

    assert {"0", "1", "2", "3", "4", "6", "70", "75"} <= set(meanings)
    assert "settings file" in meanings["1"]
    assert "`doctor` exits with" in section


@pytest.mark.skipif(shutil.which("groff") is None, reason="needs groff")
def test_man_page_renders_without_warnings(tmp_path):
    package_files.main(tmp_path)
    result = subprocess.run(
        ["groff", "-man", "-Tutf8", "-ww", tmp_path / "thirdvote.1"],
        capture_output=True,
        text=True,
        check=True,
    )
    assert result.stderr == ""
    assert "the third vote" in " ".join(result.stdout.split())


def test_completions_use_the_thirdvote_variable(tmp_path):
    package_files.main(tmp_path)
    for shell in package_files.SHELLS:
        assert "_THIRDVOTE_COMPLETE" in (tmp_path / f"thirdvote.{shell}").read_text()
