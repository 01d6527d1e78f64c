"""Certificates of other people's servers, on which all of our TLS clients must agree."""

from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import pytest

from tests.support.samples.tls_material import VALID_DAYS, make_authority

HOST = "localhost"

ACCEPTED = ("home-made CA", "intermediate CA alone", "chain to the root")
REFUSED = ("wrong name", "overridden subject", "expired", "unknown CA", "leaf as CA")


@dataclass(frozen=True)
class TrustCase:
    """A server's PEM file with its chain and key, and the CA that the client trusts."""

    certificate: Path
    ca_file: Path
    is_accepted: bool


@pytest.fixture(params=[*ACCEPTED, *REFUSED])
def trust_case(request, tmp_path):
    certificate, authority = _create_certificates(request.param, tmp_path)
    return TrustCase(certificate, authority.path, request.param in ACCEPTED)


def _create_certificates(case, directory):
    root = make_authority(directory / "root", "home", has_usage=False)
    match case:
        case "home-made CA":
            return root.issue("server", hosts=[HOST]), root
        case "intermediate CA alone":
            intermediate = root.authority(directory / "between", "between")
            return intermediate.issue("server", hosts=[HOST]), intermediate
        case "chain to the root":
            return _issue_chain(root.authority(directory / "between", "between")), root
        case "wrong name":
            return root.issue("server", hosts=["other.example.org"]), root
        case "overridden subject":
            return root.issue(HOST, hosts=["other.example.org"]), root
        case "expired":
            return root.issue("server", timedelta(days=-VALID_DAYS - 1), hosts=[HOST]), root
        case "unknown CA":
            return _issue_chain(make_authority(directory / "other", "home")), root
        case "leaf as CA":
            return _issue_chain(make_authority(directory / "leaf", "leaf", root, is_ca=False)), root
    raise AssertionError(case)


def _issue_chain(issuer):
    path = issuer.issue("server", hosts=[HOST])
    path.write_bytes(path.read_bytes() + issuer.path.read_bytes())
    return path
