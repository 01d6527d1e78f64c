"""Tests that a cluster cannot enroll under a name that another cluster has.

`describe_name_holder` returns "" if the name is free.
"""

from __future__ import annotations

import pytest

from tests.support.enrolment_client import post_json, post_receipt, request_certificate
from tests.support.fakes.control_socket import fake_control_socket
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.enrolment_https import run_https_service
from thirdvote.certificates import (
    cluster_certificates,
    inventory,
    paths,
    revocation,
    server_certificates,
)
from thirdvote.control_client import ControlClient
from thirdvote.enrolment.name_conflicts import (
    check_name_is_free,
    describe_name_holder,
    describe_offline_clusters,
)
from thirdvote.errors import UserError

# What the fake control socket reports. The cluster is named "story", and
# its nodes are at 192.0.2.1 and 192.0.2.2.
SCENARIO = (
    "cluster ffsplit of nodes 1 2, tie-breaker lowest",
    "nodes 1 2 start together in ring 1.a",
)

CONNECTED = "node 1 is connected from 192.0.2.1, node 2 is connected from 192.0.2.2"


@pytest.fixture
def data(tmp_path):
    server_certificates.ensure(tmp_path / "data")
    return tmp_path / "data"


def test_valid_certificate_reserves_its_name(data):
    """This also holds while no node is connected and no arbitrator is running."""
    control = data / "control.sock"
    assert describe_name_holder(data, control, "story") == ""

    cluster_certificates.sign(data, make_csr("story"), "story")
    holder = describe_name_holder(data, control, "story")
    assert holder.startswith("it has a valid certificate, signed on 20")
    assert describe_name_holder(data, control, "other") == ""

    # The certificate does not count against the setup that requested it.
    (entry,) = inventory.load(paths.pki_layout(data).path)
    assert describe_name_holder(data, control, "story", {entry.serial_number}) == ""

    with fake_control_socket(control, SCENARIO, connected=False):
        assert "node 1 was last seen at 192.0.2.1" in describe_name_holder(data, control, "story")


def test_name_is_free_once_revoked_and_disconnected(data):
    control = data / "control.sock"
    cluster_certificates.sign(data, make_csr("story"), "story")
    revocation.revoke(data, revocation.resolve_target(data, "story"), "it is gone")
    for connected, taken_by in ((False, ""), (True, CONNECTED)):
        with fake_control_socket(control, SCENARIO, connected=connected):
            assert describe_name_holder(data, control, "story") == taken_by


def test_nodes_of_interrupted_setup_do_not_reserve_name(data, monkeypatch):
    """The same command completes the setup. Nodes with another certificate do reserve the name."""
    control = data / "control.sock"
    cluster_certificates.sign(data, make_csr("story"), "story")
    (own_serial,) = (entry.serial_number for entry in inventory.load(paths.pki_layout(data).path))
    serial_by_node = {1: own_serial}

    def fake_request(client, fields):
        nodes = [
            {"node": node, "address": "192.0.2.1", "connected": True} for node in serial_by_node
        ]
        certificates = [
            {"node": node, "serial_number": serial} for node, serial in serial_by_node.items()
        ]
        replies = {"addresses": {"nodes": nodes}, "certificates": {"certificates": certificates}}
        return replies[fields["command"]]

    monkeypatch.setattr(ControlClient, "request", fake_request)
    assert describe_name_holder(data, control, "story", {own_serial}) == ""
    assert "node 1 is connected" in describe_name_holder(data, control, "story")

    serial_by_node[2] = "4f"
    assert "node 2 is connected" in describe_name_holder(data, control, "story", {own_serial})


@pytest.mark.parametrize(
    ("address", "connected", "hint_prefix"),
    [
        (
            "192.0.2.1",
            False,
            (
                "if this is the same cluster, replace it. If it is another one, change "
                "totem.cluster_name"
            ),
        ),
        ("192.0.2.9", False, "every cluster needs a name of its own"),
        ("192.0.2.1", True, "every cluster needs a name of its own"),
    ],
    ids=["after pvecm qdevice remove", "from elsewhere", "behind one router"],
)
def test_most_likely_fix_comes_first(data, address, connected, hint_prefix):
    cluster_certificates.sign(data, make_csr("story"), "story")
    control = data / "control.sock"
    with (
        fake_control_socket(control, SCENARIO, connected=connected),
        pytest.raises(UserError, match="'story' is taken") as caught,
    ):
        check_name_is_free(data, control, "story", "replace it", client_addresses=[address])

    assert caught.value.hint.startswith(hint_prefix)


def test_warns_if_only_known_cluster_is_offline(data):
    """The warning comes before the user pastes a command that would be rejected."""
    control = data / "control.sock"
    assert describe_offline_clusters(data, control)[0] == ""

    cluster_certificates.sign(data, make_csr("story"), "story")
    with fake_control_socket(control, SCENARIO):
        assert describe_offline_clusters(data, control)[0] == ""

    with fake_control_socket(control, SCENARIO, connected=False):
        assert describe_offline_clusters(data, control)[0] == (
            "the cluster 'story' is known here, and not connected. To connect it again, run "
            "instead: "
            "`thirdvote enroll open --cluster story --replace`"
        )

        for other in ("a", "b", "c"):
            cluster_certificates.sign(data, make_csr(other), other)
        assert describe_offline_clusters(data, control)[0] == "", "no warning with many clusters"


def test_token_for_a_taken_name_warns_and_is_refused(data):
    with fake_control_socket(data / "control.sock", SCENARIO), run_https_service(data) as harness:
        # A token or window can be created, with a warning.
        for command in ("token", "open"):
            handler = harness.service.commands()[command]
            reply = harness.run(handler({"cluster": "story"}))  # type: ignore[arg-type]
            warning, *_ = reply["warnings"]
            assert (
                "the cluster name 'story' is taken: node 1 is connected from 192.0.2.1" in warning
            )

        # Using it fails.
        token = harness.token("story").token
        for path, fields in (("/check", {}), ("/enroll", {"request": "", "receipt": "0" * 64})):
            response = post_json(harness, {"token": token.text, "cluster": "story", **fields}, path)
            assert response.status == 403
            assert "is taken" in response.body["error"]
            assert "thirdvote enroll open --cluster story --replace" in response.body["remedy"]

        replacing_token = harness.token("story", replace=True).token
        assert request_certificate(harness, replacing_token, "story").status == 200


def test_second_token_is_rejected_before_cluster_connects(data):
    with run_https_service(data) as harness:
        first = harness.token("story").token
        second = harness.token("story").token
        for _ in range(2):  # An interrupted setup is repeated.
            assert request_certificate(harness, first, "story").status == 200

        before_keep = request_certificate(harness, second, "story")
        kept = post_receipt(harness, first, "/keep", cluster="story")
        after_keep = request_certificate(harness, second, "story")

    assert "is taken: it has a valid certificate" in before_keep.body["error"]
    assert kept == (200, {})
    assert "is taken: it has a valid certificate" in after_keep.body["error"]


def test_name_clash_does_not_revoke_first_certificate(data):
    """One command is pasted in two clusters of the same name.

    The second is rejected before the first one's certificate is revoked.
    """
    with run_https_service(data) as harness:
        token = harness.token("story").token
        assert request_certificate(harness, token, "story").status == 200

        with fake_control_socket(data / "control.sock", SCENARIO):
            assert "is taken" in request_certificate(harness, token, "story").body["error"]

    assert [entry.revoked_at for entry in inventory.load(paths.pki_layout(data).path)] == [None]
