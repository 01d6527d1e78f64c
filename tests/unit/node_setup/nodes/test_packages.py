"""Tests for installing corosync-qdevice, with shell scripts as fake package managers.

The nodes have only the programs that the test provides.
"""

import os
import shutil

import pytest

from thirdvote.errors import UserError
from thirdvote.node_setup.execution.host import LocalHost
from thirdvote.node_setup.execution.steps import InterruptFlag, perform
from thirdvote.node_setup.nodes.packages import PROGRAMS, PackageInstaller

SHELL_TOOLS = ("sh", "env", "touch", "chmod", "cat", "grep")

# Installing fails while the file "fails" exists. Updating the package lists prints the file
# "answer", and removes "fails" unless that text has an error.
FAKE_MANAGER_SCRIPT = f"""\
here=${{PATH%%:*}}
case "$*" in
    *install*) [ ! -e "$here/fails" ] || {{ echo "E: Unable to locate package"; exit 100; }}
        for program in {" ".join(PROGRAMS)}; do touch "$here/$program"; \
chmod +x "$here/$program"; done ;;
    *) cat "$here/answer"; grep -q -e 401 -e Err: "$here/answer" || rm "$here/fails" ;;
esac
"""


@pytest.fixture
def bin_dir(tmp_path, monkeypatch):
    """Return the directory that holds all of the node's programs."""
    for name in (*SHELL_TOOLS, "rm"):
        (tmp_path / name).symlink_to(shutil.which(name))
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("thirdvote.node_setup.execution.host.SBIN_PATH", str(tmp_path))
    return tmp_path


def add_fake_manager(bin_dir, name):
    (bin_dir / name).write_text(f"#!/bin/sh\n{FAKE_MANAGER_SCRIPT}")
    (bin_dir / name).chmod(0o755)


def add_outdated_apt(bin_dir, update_output):
    """Add an apt-get that cannot install anything until its lists have been updated."""
    add_fake_manager(bin_dir, "apt-get")
    (bin_dir / "fails").touch()
    (bin_dir / "answer").write_text(update_output)


def make_installer():
    return PackageInstaller([LocalHost("n1")])


def install():
    output = []
    perform(make_installer().steps(), output.append, InterruptFlag())
    return output


@pytest.mark.parametrize("manager", ["apt-get", "dnf", "zypper"])
def test_missing_package_needs_permission_to_install(bin_dir, manager):
    add_fake_manager(bin_dir, manager)
    with pytest.raises(UserError, match="corosync-qdevice is not installed on n1") as raised:
        make_installer().check(may_install=False)
    assert (
        raised.value.hint
        == f"run there, as root: {manager} install corosync-qdevice. Or add --install"
    )


@pytest.mark.parametrize("manager", ["apt-get", "dnf", "zypper"])
def test_missing_package_is_installed(bin_dir, manager):
    add_fake_manager(bin_dir, manager)
    make_installer().check(may_install=True)

    output = install()

    assert output == [
        f"n1: install the package corosync-qdevice ({manager} install corosync-qdevice)"
    ]
    make_installer().check(may_install=False)
    assert make_installer().steps() == []


def test_package_lists_are_updated_after_failure(bin_dir):
    add_outdated_apt(bin_dir, update_output="Get:1 bookworm InRelease\n")
    install()
    assert os.access(bin_dir / PROGRAMS[0], os.X_OK)


def test_failure_keeps_the_reason_without_a_subscription(bin_dir):
    add_outdated_apt(bin_dir, "Err: https://enterprise.proxmox.com 401 Unauthorized\n")
    with pytest.raises(UserError, match="Unable to locate package") as raised:
        install()
    assert raised.value.hint.startswith("if the package was not found")


def test_failure_shows_why_the_lists_are_empty(bin_dir):
    """apt only warns if it cannot resolve a name, and exits with 0."""
    add_fake_manager(bin_dir, "apt-get")
    (bin_dir / "apt-get").write_text(
        "#!/bin/sh\nexec >&2; case $* in *update)\n"
        "echo E: Failed to fetch https://enterprise.proxmox.com 401 Unauthorized\n"
        "echo W: Temporary failure resolving deb.debian.org ;;\n"
        "*) echo E: Unable to locate package; exit 100 ;; esac"
    )
    with pytest.raises(UserError, match=r"Unable to locate.* gave: W: Temporary failure"):
        install()


@pytest.mark.parametrize(
    ("stdout", "stderr", "reason"),
    [
        (
            "",
            "E: dpkg was interrupted, you must manually run 'dpkg --configure -a' to correct the "
            "problem. ",
            "run 'dpkg --configure -a'",
        ),
        (
            "",
            "E: Failed to fetch http://mirror/q.deb  Temporary failure resolving 'mirror'\n"
            "E: Unable to fetch some archives, maybe run apt-get update or try with --fix-missing?",
            "Temporary failure resolving",
        ),
        (
            " cannot copy extracted data: failed to write (No space left on device)\n"
            "Errors were encountered while processing:\n /var/cache/apt/archives/q.deb",
            "E: Sub-process /usr/bin/dpkg returned an error code (1)",
            "No space left on device",
        ),
    ],
    ids=["interrupted dpkg", "no DNS", "full disk"],
)
def test_failure_shows_the_reason_of_apt(bin_dir, stdout, stderr, reason):
    """The texts are from apt 2.6.1. The node has no subscription."""
    add_fake_manager(bin_dir, "apt-get")
    (bin_dir / "apt-get").write_text(
        "#!/bin/sh\ncase $* in *update) echo Err: enterprise.proxmox.com 401 Unauthorized ;;\n"
        f'*) echo "{stdout}"; echo "{stderr}" >&2 ;; esac; exit 100'
    )
    with pytest.raises(UserError, match=reason):
        install()


def test_unknown_package_manager_is_an_error(bin_dir):
    with pytest.raises(UserError, match="its package manager is unknown"):
        make_installer().check(may_install=True)


def test_failed_update_is_shown_without_the_password(bin_dir):
    add_outdated_apt(bin_dir, "E: Failed to fetch http://me:secret@a.example/x  401  Unauthorized")
    script = bin_dir / "apt-get"
    script.write_text(script.read_text().replace('cat "$here/answer"', 'cat "$here/answer" >&2'))

    with pytest.raises(UserError, match=r"http://\*\*\*@a.example/x  401  Unauthorized"):
        install()
