"""Enrolment windows for SSH, opened and closed through the dashboard's API."""

from __future__ import annotations

import pytest

from tests.support.ports import free_port
from tests.support.servers.dashboard_actions import run_action_harness


@pytest.fixture
def harness(tmp_path_factory):
    ssh_address = f"127.0.0.1:{free_port()}"
    with run_action_harness(tmp_path_factory.mktemp("a"), enroll_ssh=ssh_address) as harness:
        harness.arbitrator.wait_for_log("enrolment: ssh listens")
        yield harness


@pytest.mark.slow
def test_windows_are_opened_and_closed(harness):
    opened = harness.call_api("POST", "/enrolment/windows", {"cluster": "web", "for_s": 60})
    assert opened["password"]
    assert opened["host_keys"][0]["fingerprint"].startswith("SHA256:")

    last_event = harness.dashboard.events[-1]
    expected_text = "a program with the token to act asked to open enrolment for the cluster: done"
    assert last_event["text"] == expected_text
    assert last_event["cluster"] == "web"
    assert last_event["address"] == "testclient:50000"

    window_id = opened["window"]["window"]
    window_path = f"/enrolment/windows?window={window_id}"
    closed = harness.call_api("DELETE", window_path)
    assert closed["windows"][0]["cluster"] == "web"

    error = harness.call_api("DELETE", window_path, status=409)
    assert error["detail"] == "there is no such window"
    assert harness.last_log_message().endswith("not done, there is no such window")
