"""Many takeover requests, with or without a certificate, do not disturb other clusters."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.stress.abuse.bystanders import HEALTHY_CLUSTER
from tests.stress.abuse.harness import running_harness
from tests.support.ports import free_port
from tests.support.take_over_client import post

pytestmark = pytest.mark.slow

CLIENTS = 4


@pytest.fixture(scope="module")
def https_port():
    return free_port()


@pytest.fixture(scope="module")
def harness(tmp_path_factory, https_port):
    options = ("--late-answers", "off", "--enroll-https", f"127.0.0.1:{https_port}")
    with running_harness(tmp_path_factory.mktemp("arbitrator"), *options) as running:
        running.arbitrator.wait_for_log("https listens")
        yield running


@pytest.mark.parametrize(("has_certificate", "expected_status"), [(False, 403), (True, 409)])
def test_takeover_requests_hurt_no_other_cluster(
    harness, https_port, has_certificate, expected_status
):
    certificate = harness.target.certificate if has_certificate else None
    # The field `cluster` names a bystander. Only the certificate may select the cluster.
    requests = [
        {"step": step, "node": node, "began_s": 0, "cluster": HEALTHY_CLUSTER}
        for step in ("check", "confirm", "done")
        for node in (1, 2)
    ]
    bodies = [json.dumps(request) for request in requests] * 4

    def send_all():
        with ThreadPoolExecutor(CLIENTS) as clients:
            responses = set(clients.map(lambda body: post(https_port, certificate, body), bodies))
        ((status, text),) = responses
        assert status == expected_status
        assert HEALTHY_CLUSTER not in text
        return f"{len(bodies)} requests"

    result = harness.run_trial("takeover requests", send_all)
    print(result.row())
    result.check()
    assert not harness.arbitrator.has_logged("operator")
