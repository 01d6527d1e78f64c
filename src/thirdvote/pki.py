"""The former name of `thirdvote.certificates`.

This alias remains for external programs that use it to read NSS certificate databases.
"""

from __future__ import annotations

from thirdvote.certificates import nss_read as nss_read
