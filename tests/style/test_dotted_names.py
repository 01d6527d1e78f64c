"""Tests for "module:function" references in strings, which mypy cannot check."""

import re
from importlib import import_module

from tests.style.tree import package_modules

FUNCTION_REFERENCE = re.compile(r'"(thirdvote\.[\w.]+):(\w+)"')


def test_functions_for_child_processes_exist():
    sources = [module.path.read_text(encoding="utf-8") for module in package_modules()]
    references = {match for source in sources for match in FUNCTION_REFERENCE.findall(source)}
    assert references
    for module_name, function_name in sorted(references):
        assert hasattr(import_module(module_name), function_name)
