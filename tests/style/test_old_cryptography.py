"""The Debian package must work with cryptography 38, the version in Debian 12."""

import re
from pathlib import Path

from tests.style.tree import package_modules
from thirdvote.certificates import x509_utils

# These names do not exist in cryptography 38.
NEWER_API = re.compile(
    r"not_valid_(?:before|after)_utc"
    r"|verify_directly_issued_by"
    r"|load_pem_x509_certificates"
    r"|hazmat\.decrepit"
)


def test_newer_api_is_used_only_with_a_fallback():
    paths = {module.path for module in package_modules()}
    users = {path for path in paths if NEWER_API.search(path.read_text(encoding="utf-8"))}
    assert users == {Path(x509_utils.__file__)}
