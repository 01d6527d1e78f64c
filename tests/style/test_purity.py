"""Tests that voting and protocol code uses no clock, socket, file or random source."""

import ast

import pytest

from tests.style.tree import format_location, package_modules

# Packages and modules below `thirdvote` that must not do I/O.
PURE_PACKAGES = (
    "errors",
    "types",
    "core",
    "api",
    "explain",
    "common.qdevice",
    "extras.group.shared_values",
    "extras.group.file_operations",
    "extras.group.election",
    "extras.group.protobuf",
    "extras.group.signed_keys",
    "extras.group.signing",
    "extras.group.etcd_operations",
    "extras.node_daemon.vote_caster",
    "extras.node_daemon.core",
    "extras.node_daemon.core_interface",
    "extras.node_daemon.arbitrator_addresses",
    "extras.node_daemon.status_text",
)

# Modules that do not block, read a clock, generate random numbers or access the system.
PURE_STANDARD_LIBRARY = frozenset(
    {
        "__future__", "abc", "base64", "binascii", "bisect", "codecs", "collections", "contextlib",
        "dataclasses", "difflib", "enum", "errno", "functools", "hashlib", "heapq", "hmac",
        "ipaddress", "itertools", "json", "math", "operator", "re", "shlex", "string", "struct",
        "tomllib", "types", "typing", "unicodedata",
    }
)  # fmt: skip

IMPURE_BUILTINS = frozenset({"open", "print", "input", "exec", "eval", "breakpoint", "__import__"})


@pytest.mark.parametrize("package", PURE_PACKAGES)
def test_pure_code_imports_only_pure_modules(package):
    allowed = [
        *PURE_STANDARD_LIBRARY,
        *(f"thirdvote.{name}" for name in PURE_PACKAGES),
        "thirdvote.__version__",
    ]
    violations = [
        f"{format_location(path, node.lineno)}: {name}"
        for path, node in walk_package(package)
        for name in imported_names(node)
        if not any(is_within(name, parent) for parent in allowed)
    ]
    assert violations == []


@pytest.mark.parametrize("package", PURE_PACKAGES)
def test_pure_code_calls_no_impure_builtin(package):
    violations = [
        f"{format_location(path, node.lineno)}: {node.func.id}()"
        for path, node in walk_package(package)
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name)
        if node.func.id in IMPURE_BUILTINS
    ]
    assert violations == []


def walk_package(package):
    """Yield each syntax node of a package or module, with the path of its file."""
    modules = [module for module in package_modules() if is_within(module.name, package)]
    assert modules, f"thirdvote.{package} does not exist"
    for module in modules:
        for node in module.nodes:
            yield module.path, node


def imported_names(node):
    """Return the dotted names that a syntax node imports."""
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    if isinstance(node, ast.ImportFrom):
        return [f"{node.module}.{alias.name}" for alias in node.names]
    return []


def is_within(name, package):
    return name == package or name.startswith(f"{package}.")
