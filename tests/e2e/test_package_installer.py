"""Tests that scripts/packages leaves no new service behind, and leaves the owner's alone."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.e2e.lab.debian import ROOT, debian_host, shared_root

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1_200),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root, for a host of its own"),
]

AUTOSCRIPTS = Path("/usr/share/debhelper/autoscripts")

UNITS = {
    "service": "[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=multi-user.target\n",
    "socket": "[Socket]\nListenStream=/run/%n\n[Install]\nWantedBy=sockets.target\n",
    "timer": "[Timer]\nOnActiveSec=1d\n[Install]\nWantedBy=timers.target\n",
}

INIT_SCRIPT = """#!/bin/sh
### BEGIN INIT INFO
# Default-Start: 2 3 4 5
# Default-Stop: 0 1 6
### END INIT INFO
"""

# The name, version and further control fields of each package.
PACKAGES = (
    ("fake-server", 1, "Depends: fake-dependency\n"),
    ("fake-dependency", 1, ""),
    ("fake-owned", 1, ""),
    ("fake-owned", 2, ""),
    ("fake-addon", 1, "Depends: fake-owned (>= 2)\n"),
    ("fake-rival", 1, "Conflicts: fake-owned\n"),
)


def render_postinst(name):
    """Return debhelper's code for enabling and starting a package's services."""
    enable = (AUTOSCRIPTS / "postinst-systemd-enable").read_text()
    script = "".join(enable.replace("#UNITFILE#", f"{name}.{kind}") for kind in UNITS)
    script += f"update-rc.d {name} defaults\n"
    script += (AUTOSCRIPTS / "postinst-systemd-restart").read_text()
    return script.replace("#UNITFILES#", f"{name}.service").replace("#RESTART_ACTION#", "restart")


def build_fake_package(directory, name, version, fields):
    """Build a package with services. A test injects faults with /preinst and /postinst."""
    header = "#!/bin/sh -e\n[ ! -e /{0} ] || . /{0}\n"
    files = {
        "DEBIAN/control": f"Package: {name}\nVersion: {version}\nArchitecture: all\n{fields}"
        "Maintainer: nobody\nDescription: fake\n",
        "DEBIAN/preinst": header.format("preinst"),
        "DEBIAN/postinst": header.format("postinst") + render_postinst(name),
        "DEBIAN/postrm": f'#!/bin/sh\n[ "$1" != purge ] || update-rc.d {name} remove\n',
        f"etc/init.d/{name}": INIT_SCRIPT,
        **{f"usr/lib/systemd/system/{name}.{kind}": text for kind, text in UNITS.items()},
    }
    tree = directory / f"{name}_{version}"
    for path, text in files.items():
        (tree / path).parent.mkdir(parents=True, exist_ok=True)
        (tree / path).write_text(text)
        (tree / path).chmod(0o755 if text.startswith("#!") else 0o644)
    subprocess.run(["dpkg-deb", "-Znone", "--build", tree], check=True)


@pytest.fixture(scope="module")
def repository(tmp_path_factory):
    if not AUTOSCRIPTS.exists():
        pytest.skip("not installed: debhelper")
    directory = tmp_path_factory.mktemp("repository")
    for package in PACKAGES:
        build_fake_package(directory, *package)
    index = subprocess.check_output(["dpkg-scanpackages", "--multiversion", "."], cwd=directory)
    (directory / "Packages").write_bytes(index)
    return directory


@pytest.fixture
def suite():
    return "bookworm"


@pytest.fixture
def host(suite, repository, tmp_path):
    with debian_host(shared_root(suite), tmp_path) as host:
        root = Path(f"/proc/{host.pid}/root")
        shutil.copytree(repository, root / "srv/packages", dirs_exist_ok=True)
        shutil.copy(ROOT / "scripts/packages", root / "packages")
        yield host


def find_start_links(host, name="fake-"):
    paths = host.shell(f"find /etc/systemd /etc/rc?.d -name '{name}*' -o -name 'S??{name}*'")
    return sorted(paths.split())


def assert_installed_but_off(host, *names):
    for name in names:
        assert "install ok installed" in host.run("dpkg", "--status", name)
        assert find_start_links(host, name) == []
        assert host.property("ActiveState", name) == "inactive"


@pytest.mark.parametrize("suite", [pytest.param("bookworm", marks=pytest.mark.versions), "trixie"])
def test_services_installed_without_systemd_stay_off(host):
    host.shell("mv /usr/bin/systemctl /; /packages fake-server; mv /systemctl /usr/bin")
    assert_installed_but_off(host, "fake-server", "fake-dependency")

    # An update does not enable them either.
    host.run("apt-get", "install", "--reinstall", "--yes", "fake-server")
    assert_installed_but_off(host, "fake-server")


def test_owners_service_and_policy_are_left_alone(host):
    host.shell("ln -s /bin/true /usr/sbin/policy-rc.d; dpkg -i /srv/packages/fake-owned_1.deb")
    links = find_start_links(host)
    pid = host.property("MainPID", "fake-owned")
    assert pid != "0"

    assert host.run_unchecked("/packages", "fake-rival").returncode
    host.run("/packages", "fake-addon")

    assert_installed_but_off(host, "fake-addon")
    assert find_start_links(host) == links
    assert host.property("MainPID", "fake-owned") == pid
    assert host.run("readlink", "/usr/sbin/policy-rc.d") == "/bin/true\n"


def test_removed_service_is_not_brought_back(host):
    host.shell("dpkg -i /srv/packages/fake-owned_1.deb; dpkg --remove fake-owned")
    links = find_start_links(host)

    result = host.run_unchecked("/packages", "fake-addon", "fake-dependency")

    assert result.returncode == 1
    assert "apt-get purge fake-owned" in result.stderr
    assert "config-files" in host.run("dpkg", "--status", "fake-owned")
    assert find_start_links(host) == links
    assert_installed_but_off(host, "fake-dependency")


def test_services_stay_off_after_a_killed_installation(host):
    host.shell("echo 'kill -KILL 0' >/postinst")
    assert host.run_unchecked("setsid", "--wait", "/packages", "fake-server").returncode

    host.shell("rm /postinst; dpkg --configure -a")

    assert_installed_but_off(host, "fake-server", "fake-dependency")


def test_package_that_fails_to_unpack_leaves_no_marks(host):
    host.shell("echo 'exit 1' >/preinst")

    assert "pre-installation" in host.run_unchecked("/packages", "fake-dependency").stderr

    assert host.run("find", "/etc", "/var/lib/systemd", "-name", "*fake-*") == ""


def test_interrupted_installation_leaves_no_marks(host):
    host.shell("echo 'pkill -TERM -x packages; exit 1' >/preinst")

    assert host.run_unchecked("/packages", "fake-dependency").returncode == 1

    assert host.run("find", "/etc", "/var/lib/systemd", "-name", "*fake-*") == ""


def test_signal_does_not_end_the_cleanup(host):
    host.shell("echo 'touch /failed; exit 1' >/preinst")
    rm_script = '#!/bin/sh\n[ ! -e /failed ] || kill -TERM $PPID\nexec /bin/rm "$@"\n'
    Path(f"/proc/{host.pid}/root/srv/rm").write_text(rm_script)

    host.shell("chmod +x /srv/rm; ! PATH=/srv:$PATH /packages fake-dependency; test -e /failed")

    assert host.run("find", "/etc", "/var/lib/systemd", "-name", "*fake-*") == ""
