"""Tests for each decision of `thirdvote-start-after-upgrade`, with fake programs and a fake clock.

systemd runs the hook without arguments whenever corosync-qdevice has stopped. During an upgrade,
the hook then runs itself with `--start`. test_package_upgrade.py and test_outdated_node.py in
tests/e2e use the real programs.
"""

import os
from configparser import ConfigParser

import pytest

from tests.support.fakes.node_scripts import NODE_FILES, FakeScriptHost
from thirdvote.node_setup.nodes.node_files import UPGRADE_HOOK

HOOK = "thirdvote-start-after-upgrade"
PROGRAM = "usr/sbin/corosync-qdevice"
CONF = "etc/corosync/corosync.conf"
PID_FILE = "run/corosync.pid"

AFTER_REPAIR = "--start-after-repair"
CONFLICTS = "Conflicts=corosync-qdevice.service thirdvote-node.service"

RESET = "systemctl reset-failed corosync-qdevice"
# An ordinary job would wait for pve-ha-lrm to stop, which in turn waits for quorum.
START = "systemctl start --job-mode=ignore-dependencies corosync-qdevice"
RESTART = "systemctl restart --job-mode=ignore-dependencies corosync-qdevice"

REAL_PROGRAMS = ("chmod", "grep", "install", "ln", "rm")

FAKE_PROGRAMS_SCRIPT = r"""
dpkg-query() {
    [[ $* == '--show --showformat=${db:Status-Status} corosync-qdevice' ]] ||
        unexpected dpkg-query "$@"
    ! is package unknown && get package
}

corosync-cmapctl() {
    [[ $* == "-g quorum.device.votes" ]] || unexpected corosync-cmapctl "$@"
    ! is votes unset && echo "quorum.device.votes (u32) = $(get votes)"
}

journalctl() {
    [[ $* == "--quiet --lines=1000 _SYSTEMD_INVOCATION_ID=last-run" ]] || unexpected journalctl "$@"
    get last_log
}

systemd-run() { record systemd-run "$@"; }

# systemd tells the hook why the daemon has stopped.
SERVICE_RESULT=$(get result)

systemctl() {
    local unit=${!#}
    unit=${unit//-/_}
    case $* in
        "is-active --quiet "*) is "$unit" active ;;
        "is-active "*) get "$unit"; is "$unit" active ;;
        "show --property=MainPID --value corosync-qdevice") get pid ;;
        "show --property=InvocationID --value corosync") echo last-run ;;
        "reset-failed "*) record systemctl "$@"; is reset works ;;
        "start "* | "restart "*) record systemctl "$@"; run_fake_job ;;
        *) unexpected systemctl "$@" ;;
    esac
}

run_fake_job() {
    is job fails && return 1
    is job seems-to-work && { put corosync_qdevice activating; return 0; }
    put corosync_qdevice active
    put pid 42
    ln -f "$ROOT/usr/sbin/corosync-qdevice" "$ROOT/proc/42/exe"
}

# Like dpkg, this puts a new file in the place of the program.
unpack() {
    rm "$ROOT/usr/sbin/corosync-qdevice"
    install /dev/null "$ROOT/usr/sbin/corosync-qdevice"
    put package unpacked
}
"""


@pytest.fixture
def host(tmp_path):
    """A node on which the new version is installed, and only the daemon is stopped."""
    host = FakeScriptHost(tmp_path, HOOK, FAKE_PROGRAMS_SCRIPT, REAL_PROGRAMS)
    host.write(PROGRAM, "").chmod(0o755)
    host.write("proc/1/cmdline", "/sbin/init\0")
    (tmp_path / "proc/42").mkdir()
    host.set(package="installed", votes=1, job="works", reset="works", pid=0, result="success")
    host.set(corosync="active", corosync_qdevice="inactive", thirdvote_node="inactive")
    return host


def add_maintainer_script(host, command):
    """Add a process such as "prerm upgrade" to the fake /proc."""
    words = f"/bin/sh /var/lib/dpkg/info/corosync-qdevice.{command} 3.0.3-1 "
    host.write("proc/977/cmdline", words.replace(" ", "\0"))


def run_start(host):
    """Run the hook's temporary service to a successful end, and return its timed jobs."""
    result = host.run("--start")
    assert result.returncode == 0, result.stdout
    return [(second, call) for second, call in host.get_timed_calls() if call != RESET]


class TestInstallation:
    def test_hook_runs_after_each_stop_and_may_fail(self):
        """Without the "-", a failure of the hook would fail the daemon's unit."""
        script, _ = UPGRADE_HOOK
        unit = ConfigParser()
        unit.optionxform = str
        unit.read(NODE_FILES / "start-after-upgrade.conf")

        assert unit.sections() == ["Service"]
        assert dict(unit["Service"]) == {"ExecStopPost": f"-{script.path}", "RestartSec": "3"}

    def test_hook_is_an_executable_bash_script(self):
        assert (NODE_FILES / HOOK).read_text().startswith("#!/bin/bash\n")
        assert os.access(NODE_FILES / HOOK, os.X_OK)


class TestAfterStop:
    @pytest.mark.parametrize(
        ("package", "command"),
        [("half-configured", "prerm upgrade"), ("half-installed", "preinst upgrade")],
    )
    def test_upgrade_starts_a_service_without_waiting(self, host, package, command):
        """dpkg waits for the hook, and the service waits for dpkg."""
        host.set(package=package)
        add_maintainer_script(host, command)

        assert host.run().returncode == 0

        service = f"systemd-run --quiet --collect --no-block /{HOOK} --start"
        assert host.get_timed_calls() == [(0, service)]

    @pytest.mark.parametrize(
        ("package", "command"),
        [
            pytest.param("installed", None, id="stopped by hand"),
            pytest.param("installed", "prerm upgrade", id="upgrade of another package"),
            pytest.param("unpacked", "preinst upgrade", id="already unpacked"),
            pytest.param("unknown", "preinst upgrade", id="no package"),
            pytest.param("half-installed", None, id="dpkg has crashed"),
            pytest.param("half-configured", "prerm remove", id="removal"),
            pytest.param("half-installed", "preinst install", id="first installation"),
            pytest.param("half-installed", "postrm upgrade", id="later step"),
        ],
    )
    def test_daemon_stays_stopped_without_an_upgrade(self, host, package, command):
        host.set(package=package)
        if command:
            add_maintainer_script(host, command)

        result = host.run()

        assert (result.returncode, result.stdout) == (0, "")
        assert host.get_calls() == []

    def test_process_that_exits_does_not_hide_the_upgrade(self, host):
        host.set(package="half-installed")
        (host.root / "proc/42/cmdline").symlink_to("gone")
        add_maintainer_script(host, "preinst upgrade")

        assert host.run().stdout == ""
        assert host.get_calls("systemd-run")

    def test_unknown_argument_starts_nothing(self, host):
        host.run("--help")

        assert host.get_calls() == []


class TestOutdatedConf:
    @pytest.fixture(autouse=True)
    def meet_newer_node(self, host):
        host.write(CONF, "totem {\n  config_version: 8\n  version: 2\n}\n")
        message = "Received config version (9) is different than my config version (8)! Exiting"
        host.set(result="exit-code", last_log=f"[CMAP  ] {message}")

    def test_temporary_service_cancels_the_restart(self, host):
        assert host.run().returncode == 0

        options = f"--quiet --collect --no-block --property={CONFLICTS}"
        assert host.get_timed_calls() == [(0, f"systemd-run {options} /{HOOK} {AFTER_REPAIR}")]

    @pytest.mark.parametrize(
        "state",
        [
            pytest.param({"result": "success"}, id="stopped by hand or for a shutdown"),
            pytest.param({"last_log": "[MAIN  ] Completed service synchronization"}, id="crash"),
            pytest.param({"last_log": ""}, id="no journal"),
        ],
    )
    def test_other_stops_are_left_to_systemd(self, host, state):
        host.set(**state)

        result = host.run()

        assert (result.returncode, result.stdout) == (0, "")
        assert host.get_calls() == []

    @pytest.mark.parametrize(
        "conf", ["config_version: 9", "config_version: 80", "# config_version: 8", ""]
    )
    def test_file_that_was_replaced_since_gets_an_attempt(self, host, conf):
        host.write(CONF, f"totem {{\n\t{conf}\n}}\n")

        host.run()

        assert host.get_calls() == []

    def test_path_unit_waits_for_the_file_or_for_corosync(self, host):
        result = host.run(AFTER_REPAIR)

        assert result.returncode == 0
        assert "another node has a newer" in result.stdout
        (call,) = host.get_calls()
        command, *properties = call.split(" --path-property=")
        assert command.startswith("systemd-run --quiet --unit=corosync-qdevice ")
        assert properties == [CONFLICTS, f"PathChanged=/{CONF}", f"PathExists=/{PID_FILE}"]

    @pytest.mark.parametrize(("exit_second", "start_second"), [(2, 2), (60, 10)])
    def test_path_unit_starts_after_corosync_has_exited(self, host, exit_second, start_second):
        host.write(PID_FILE, "7\n")
        host.schedule(exit_second, f"rm $ROOT/{PID_FILE}")

        host.run(AFTER_REPAIR)

        assert [second for second, _ in host.get_timed_calls()] == [start_second]

    def test_repair_before_the_path_unit_is_not_missed(self, host):
        host.write(PID_FILE, "7\n")
        host.schedule(1, f"echo config_version: 9 > $ROOT/{CONF}; rm $ROOT/{PID_FILE}")

        host.run(AFTER_REPAIR)

        assert host.get_calls()[-1] == "systemctl start --no-block corosync-qdevice"


class TestStart:
    def test_failures_are_reset_before_the_start(self, host):
        result = host.run("--start")

        assert result.returncode == 0
        assert result.stdout == "Starting corosync-qdevice, which was stopped for an upgrade.\n"
        assert host.get_timed_calls() == [(0, RESET), (0, START)]

    def test_failed_reset_does_not_prevent_the_start(self, host):
        """The reset fails if systemd has unloaded the stopped unit."""
        host.set(reset="fails")

        assert run_start(host) == [(0, START)]

    @pytest.mark.parametrize("package", ["half-configured", "half-installed"])
    def test_start_waits_for_unpacking_but_not_for_setup(self, host, package):
        host.set(package=package)
        host.schedule(1, "unpack")
        host.schedule(20, "put package installed")

        assert run_start(host) == [(1, START)]

    def test_start_waits_for_corosync(self, host):
        host.set(corosync="inactive")
        host.schedule(2, "put corosync activating")
        host.schedule(6, "put corosync active")

        assert run_start(host) == [(6, START)]

    @pytest.mark.parametrize("job", ["fails", "seems-to-work"])
    def test_start_is_repeated_until_the_daemon_runs(self, host, job):
        host.set(job=job)
        host.schedule(4, "put job works")

        assert run_start(host) == [(0, START), (2, START), (4, START)]
        assert host.get_calls() == [RESET, START] * 3

    @pytest.mark.parametrize("state", [{"job": "fails"}, {"corosync": "failed"}], ids=str)
    def test_hook_gives_up_after_ten_minutes(self, host, state):
        host.set(**state)
        host.clock_speed = 30
        host.schedule(600, "put job works; put corosync active")

        result = host.run("--start")

        assert result.returncode == 1
        assert "did not start after its upgrade. See: journalctl" in result.stdout

    def test_hook_keeps_trying_for_ten_minutes(self, host):
        host.set(corosync="inactive")
        host.clock_speed = 30
        host.schedule(540, "put corosync active")

        assert run_start(host) == [(540, START)]

    @pytest.mark.parametrize("state", ["inactive", "failed", "deactivating"])
    def test_stopped_own_daemon_is_no_obstacle(self, host, state):
        host.set(thirdvote_node=state)

        assert run_start(host) == [(0, START)]

    @pytest.mark.parametrize("votes", ["unset", 2, 10])
    def test_device_with_votes_is_started(self, host, votes):
        host.set(votes=votes)

        assert run_start(host) == [(0, START)]


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(f"rm $ROOT/{PROGRAM}", id="package removed"),
        pytest.param(f"chmod -x $ROOT/{PROGRAM}", id="program disabled"),
        pytest.param("put thirdvote_node active", id="own daemon runs"),
        pytest.param("put thirdvote_node activating", id="own daemon starts"),
        pytest.param("put votes 0", id="takeover without arbitrator"),
    ],
)
class TestReasonsNotToStart:
    def test_reason_prevents_the_first_start(self, host, change):
        host.set(package="half-installed")
        host.schedule(1, f"put package installed; {change}")

        assert run_start(host) == []

    def test_reason_ends_the_retries(self, host, change):
        host.set(job="fails")
        host.schedule(2, change)

        assert run_start(host) == [(0, START)]

    def test_reason_prevents_the_restart(self, host, change):
        host.set(package="unpacked")
        host.schedule(2, f"unpack; put package installed; {change}")

        assert run_start(host) == [(0, START)]


class TestSlowUnpacking:
    @pytest.fixture(autouse=True)
    def begin_unpacking(self, host):
        host.set(package="half-installed")

    def test_old_version_runs_until_the_new_one_is_set_up(self, host):
        host.schedule(9, "unpack")
        host.schedule(13, "put package half-configured")
        host.schedule(17, "put package installed")

        assert run_start(host) == [(5, START), (17, RESTART)]

    def test_failed_upgrade_needs_no_restart(self, host):
        host.schedule(9, "put package installed")

        assert run_start(host) == [(5, START)]

    def test_daemon_that_was_stopped_since_stays_stopped(self, host):
        host.schedule(9, "unpack; put package installed; put pid 0")

        assert run_start(host) == [(5, START)]

    def test_failed_restart_is_repeated(self, host):
        """The old version is still active, so only the job's result shows the failure."""
        host.schedule(9, "unpack; put package installed; put job fails")
        host.schedule(11, "put job works")

        assert run_start(host) == [(5, START), (9, RESTART), (11, RESTART)]

    def test_restart_has_its_own_timeout(self, host):
        host.clock_speed = 50
        host.schedule(710, "unpack; put package installed")

        assert run_start(host) == [(10, START), (710, RESTART)]
