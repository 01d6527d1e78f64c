"""The dashboard, `status` and `doctor` give the same advice about an unfinished setup."""

import html
import re
import subprocess
from dataclasses import replace

import pytest

from tests.support.command_line import run_thirdvote
from tests.support.fakes.control_socket import fake_control_socket
from tests.support.samples.clusters import (
    BOOT_GUARD_TIMEOUTS,
    build_cluster,
    build_degraded_cluster,
    build_reporting_cluster,
)
from tests.support.samples.doctor_facts import make_arbitrator_facts
from tests.support.samples.problems import HEALTHY_STATUS, STATUS_BY_FINDING
from tests.support.servers.dashboard import create_dashboard, create_test_client
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.dashboard.web.app import make_app
from thirdvote.doctor import check_clusters
from thirdvote.explain.findings import FindingKind, Severity
from thirdvote.explain.health.problems import build_view, classify_problem
from thirdvote.explain.phrases.node_commands import build_tune_command, stock_setup_commands

COMMAND = build_tune_command("", 5443, "KEY")
STATUS = HEALTHY_STATUS | {"tune_command": COMMAND}
ASSUMED_BOUNDS = replace(build_cluster().bounds, assumed_token_ms=3_000)
TUNED_BOUNDS = replace(build_cluster().bounds, advice="")
AFTER_PVECM = build_cluster(ha_guests="possible", bounds=ASSUMED_BOUNDS)
STORY = ("cluster ffsplit of nodes 1 2, tie-breaker lowest", "nodes 1 2 start together in ring 1.a")


def with_report(**changes):
    return build_cluster(ha_guests="possible", times=replace(BOOT_GUARD_TIMEOUTS, **changes))


CLUSTERS_BY_RISK = {
    "shutting down the last node crashes its HA guests": AFTER_PVECM,
    "failover may be slow": build_cluster(bounds=ASSUMED_BOUNDS),
    "outdated boot guard": with_report(boot_guard=False, take_over=True),
    "helper files of another version": with_report(files_outdated=True),
    "corosync.conf was changed": with_report(outdated=True),
    "lack the timer": replace(with_report(), bounds=TUNED_BOUNDS),
    "lack the timer that reports": build_cluster(bounds=TUNED_BOUNDS),
    "lacks the current boot guard": with_report(has_timer=True, boot_guard=False, take_over=False),
    "outdated or incomplete": with_report(has_timer=True, boot_guard=False, take_over=True),
    "outdated helper file": with_report(has_timer=True, files_outdated=True, proxmox=False),
}


def render_page(directory, cluster, status):
    context = create_dashboard(directory, cluster).context
    context.live_state.set_status(status)
    return html.unescape(create_test_client(make_app(context)).get("/").text)


def run_doctor(cluster, status):
    arbitrator = make_arbitrator_facts(clusters=(cluster,), status=status)
    return list(check_clusters.check_setups(arbitrator, nodes=()))


@pytest.mark.parametrize("risk", CLUSTERS_BY_RISK)
def test_every_output_has_the_risk_and_one_command(risk, tmp_path, capsys):
    cluster = CLUSTERS_BY_RISK[risk]
    with fake_control_socket(tmp_path / "c", STORY, STATUS | {"each_cluster": to_json(cluster)}):
        assert run_thirdvote("status", "--control", tmp_path / "c") == 0
    (finding,) = run_doctor(cluster, STATUS)
    assert finding.kind.level is Severity.NOTE

    doctor_text = "\n".join([finding.what, *finding.remedy])
    for text in (capsys.readouterr().out, doctor_text, render_page(tmp_path, cluster, STATUS)):
        assert risk in text
        assert text.count(COMMAND) == 1
        assert "all well" not in text
        assert "--by-hand" not in text


@pytest.mark.parametrize(
    ("cluster", "status"),
    [
        (build_degraded_cluster(ha_guests="possible"), STATUS),
        (AFTER_PVECM, STATUS | STATUS_BY_FINDING[FindingKind.LEDGER_FAILING]),
    ],
    ids=["node lost", "ledger fails"],
)
def test_command_is_withheld_if_it_could_cost_quorum(cluster, status, tmp_path):
    for text in (render_page(tmp_path, cluster, status), repr(run_doctor(cluster, status))):
        assert "crashes its HA guests" in text
        assert not re.search(r"pinnedpubkey.* tune\b", text)


@pytest.mark.parametrize(
    ("cluster", "status"),
    [
        (build_reporting_cluster(), STATUS),
        (build_reporting_cluster(reporters=(1,)), STATUS),
        (build_reporting_cluster(reporters=(), age_s=290.0), STATUS),
        (build_reporting_cluster(reporters=()), HEALTHY_STATUS),
        (with_report(), HEALTHY_STATUS),
        (with_report(consensus_ms=3_600, told_on="2026-12-22"), STATUS),
    ],
    ids=["reports", "one report", "just connected", "HTTPS off", "no timer or HTTPS", "no systemd"],
)
def test_setup_is_complete_if_nothing_can_be_done(cluster, status, tmp_path):
    assert not run_doctor(cluster, status)
    assert re.search(
        r"Node setup</span>\s*<[^>]*>\s*Complete", render_page(tmp_path, cluster, status)
    )


def test_one_nodes_report_does_not_prove_that_tune_ran():
    assert "lack the timer" in repr(run_doctor(with_report(consensus_ms=3_600, told_on=""), STATUS))


def test_missing_reports_name_the_port_instead_of_tune(tmp_path):
    cluster = build_reporting_cluster(reporters=())
    for text in (render_page(tmp_path, cluster, STATUS), repr(run_doctor(cluster, STATUS))):
        assert text.count("port 5443") == 1
        assert not re.search(r"pinnedpubkey.* tune\b", text)


def test_installed_command_is_advised_without_https():
    (finding,) = run_doctor(AFTER_PVECM, HEALTHY_STATUS)
    assert finding.remedy[-1] == "thirdvote tune"
    assert "enroll-https" in finding.remedy[0]


def test_pvecm_instructions_end_with_the_command():
    *_, (title, lines) = stock_setup_commands("192.0.2.20", 22, None, 5500, COMMAND)
    assert "crashes its HA guests" in title
    assert lines == [COMMAND]


@pytest.mark.parametrize("is_configured", [True, False])
@pytest.mark.parametrize("url_host", ["192.0.2.20", "nas.example", "[2001:db8::1]"])
def test_command_downloads_from_the_nodes_arbitrator(url_host, is_configured):
    host = url_host.strip("[]")
    fakes = (
        f'corosync-cmapctl() {{ echo "$2 (str) = {host}"; }}; '
        'curl() { echo "${@: -1}"; }; python3() { cat; }; '
    )
    command = build_tune_command(host if is_configured else "", 5443, "KEY")

    output = subprocess.check_output(["bash", "-c", fakes + command], text=True)

    assert output == f"https://{url_host}:5443/join\n"


def test_every_output_warns_of_a_dead_link(tmp_path, capsys):
    cluster = build_reporting_cluster([(1, 1), (2, 1)])
    text = "link 1 between pve1 and pve2 is down"
    with fake_control_socket(tmp_path / "c", STORY, STATUS | {"each_cluster": to_json(cluster)}):
        for command in ("status", "clusters"):
            run_thirdvote(command, "--control", tmp_path / "c")
            assert text in " ".join(capsys.readouterr().out.split())
    assert text in render_page(tmp_path, cluster, STATUS)
    assert classify_problem(build_view(cluster)) is FindingKind.LINK_DOWN
