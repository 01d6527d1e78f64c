"""Tests that the dashboard, `status`, `doctor` and the API agree at each look of each story.

Every verdict is read from what that surface really prints. Only the arbitrator's host is faked.
"""

import json
import re
from contextlib import nullcontext
from unittest.mock import patch

import pytest

from tests.golden.incidents.player import IncidentPlayer, find_stories, play_story
from tests.support.samples.doctor_facts import make_arbitrator_facts, make_observations
from thirdvote.doctor import collect_arbitrator
from thirdvote.doctor.runner import CollectedData

FINE, WARNING, CRITICAL = range(3)

# Each surface's words for the severities.
DASHBOARD = {"good": FINE, "off": FINE, "odd": WARNING, "bad": CRITICAL}
STATUS = {"note": FINE, "warning": WARNING, "critical": CRITICAL}
DOCTOR = {"ok": FINE, "note": FINE, "warning": WARNING, "failure": CRITICAL}


def rate_page(player, path, pattern):
    page = player.open_dashboard().get(path).raise_for_status().text
    return max(DASHBOARD[state] for state in re.findall(pattern, page))


def run_status(player):
    """Return the pairs of a headline and its severity, and the exit status."""
    with patch("thirdvote.cli.output.is_terminal", return_value=True):
        output, exit_code = run(player, "status")
    headlines = re.findall(r"^(\S.*) \[(\w+)\]$", output, re.MULTILINE)
    return [(text, STATUS[word]) for text, word in headlines], exit_code


def run_doctor(player):
    """Return the pairs of a finding's subject and its severity, and the exit status."""
    with patch.object(collect_arbitrator, "ControlClient", lambda *_: nullcontext(player)):
        facts = collect_arbitrator._with_status(make_arbitrator_facts(), "")
    collected = CollectedData(make_observations(arbitrators=(facts,), now=player.now), {})
    with patch("thirdvote.cli.doctor_report.examine", return_value=collected):
        output, exit_code = run(player, "doctor --json")
    findings = json.loads(output)["findings"]
    return [(f"{finding['where']}: ", DOCTOR[finding["level"]]) for finding in findings], exit_code


def run(player, command):
    lines = player.run_command(command)
    exit_code = int(lines.pop().removeprefix("exit ")) if lines[-1].startswith("exit ") else 0
    return "\n".join(lines), exit_code


def find_worst(verdicts, prefix=""):
    return max((level for text, level in verdicts if text.startswith(prefix)), default=FINE)


def compare_surfaces(player):
    status, status_exit_code = run_status(player)
    doctor, doctor_exit_code = run_doctor(player)
    views = player.open_dashboard().get("/api/v1/clusters").json()["clusters"]
    assert views

    for view in views:
        name = view["name"]
        levels = {
            "API": DASHBOARD[view["condition"]["health"]],
            "dashboard": rate_page(player, f"/clusters/{name}", r'class="banner (\w+)"'),
            "status": find_worst(status, f"{name}: "),
            "doctor": find_worst(doctor, f"cluster {name}: "),
        }
        assert len(set(levels.values())) == 1, f"{name} at {player.now:%H:%M}: {levels}"

    # This includes the arbitrator's own problems, which the API does not rate.
    overall = rate_page(player, "/", r'class="(?:banner|notice) (good|off|odd|bad)"')
    assert find_worst(status) == find_worst(doctor) == overall, (player.now, status, doctor)
    assert status_exit_code == (overall != FINE)
    assert doctor_exit_code == overall
    yield "compared"


@pytest.mark.slow
@pytest.mark.parametrize("path", find_stories(), ids=lambda path: path.stem)
def test_surfaces_agree_on_severity(path, tmp_path, monkeypatch):
    monkeypatch.setattr(IncidentPlayer, "render_views", compare_surfaces)
    story = path.read_text(encoding="utf-8")

    output = play_story(story, tmp_path.resolve())

    assert output.splitlines().count("compared") == story.count(" somebody looks\n") > 0
