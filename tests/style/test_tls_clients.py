"""Only `thirdvote.trust` may decide how other people's TLS servers are verified."""

import ast

from tests.style.tree import format_location, package_modules

# These modules verify only the arbitrator, whose certificate has no host name.
ARBITRATOR_CLIENTS = {
    "common.net.tls",
    "extras.node_daemon.service",
    "node_setup.enrol.authenticated_requests",
    "node_setup.enrol.token_enrolment",
}

CONTEXT_FACTORIES = {
    "SSLContext",
    "create_default_context",
    "_create_unverified_context",
    "create_urllib3_context",
    "tls_set",
}

# Without `context`, these create their own.
CONTEXT_USERS = {"urlopen", "HTTPSConnection", "HTTPSHandler", "SMTP_SSL"}


def creates_client_context(node):
    if not isinstance(node, ast.Call):
        return False
    name = getattr(node.func, "attr", None) or getattr(node.func, "id", None)
    if name in CONTEXT_USERS:
        return not any(keyword.arg == "context" for keyword in node.keywords)
    return name in CONTEXT_FACTORIES and "PROTOCOL_TLS_SERVER" not in ast.unparse(node)


def test_client_contexts_come_from_the_trust_module():
    locations = [
        format_location(module.path, node.lineno)
        for module in package_modules()
        if module.name not in {"trust", *ARBITRATOR_CLIENTS}
        for node in module.nodes
        if creates_client_context(node)
    ]
    assert locations == [], "use thirdvote.trust.create_verifying_context"
