"""The former name of `thirdvote.common.certificates`.

This alias remains for external programs that use it to read NSS certificate databases.
"""

from __future__ import annotations

from thirdvote.common.certificates import nss_read as nss_read
