"""Load the TLS certificate of the dashboard's port, and reload it when it is renewed."""

from __future__ import annotations

import asyncio
import re
import ssl
from pathlib import Path

from thirdvote.certificates import paths
from thirdvote.certificates.files import MAX_FILE_BYTES
from thirdvote.common.children.child_process import EventReporter
from thirdvote.common.children.dashboard_settings import DashboardSettings
from thirdvote.common.storage.private_file import memfd_path
from thirdvote.common.system.log import WarnOnce
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.settings.text import clean_pem_or_der
from thirdvote.errors import UserError, describe_error

# How often the files are checked for a renewed certificate.
RELOAD_INTERVAL_S = 30.0


class TlsContextLoader:
    """Owns the dashboard's TLS context, which uses the arbitrator's certificate by default."""

    def __init__(self, settings: DashboardSettings) -> None:
        defaults = paths.server_paths(Path(settings.data))
        self._certificate = Path(settings.dashboard_certificate or defaults.server_certificate)
        self._key = Path(
            settings.dashboard_key or settings.dashboard_certificate or defaults.server_key
        )
        self._loaded_versions: list[tuple[int, int]] = []
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.minimum_version = ssl.TLSVersion.TLSv1_2
        self.refresh()

    def refresh(self) -> None:
        """Reload the certificate and the key if either file has changed.

        Raises:
            UserError: If they cannot be loaded. The previous certificate then stays in use.
        """
        try:
            versions = [
                (path.stat().st_ino, path.stat().st_mtime_ns)
                for path in (self._certificate, self._key)
            ]
            if versions != self._loaded_versions:
                self._load()
                self._loaded_versions = versions
        except (OSError, ssl.SSLError) as error:
            raise self._load_error(error) from None

    def _load(self) -> None:
        # Load cleaned copies: OpenSSL cannot read a file that was saved with a byte-order mark.
        with (
            memfd_path(_read(self._certificate)) as certificate,
            memfd_path(_read(self._key)) as key,
        ):
            # Try a spare context first. OpenSSL drops its previous certificate before it checks the
            # new key, so after a failure, a context would reject every connection.
            for context in (ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), self.context):
                # Without a password argument, OpenSSL would prompt on the terminal.
                context.load_cert_chain(certificate, key, password="")

    def _load_error(self, error: OSError) -> UserError:
        if not isinstance(error, ssl.SSLError):
            reason = describe_error(error)
        elif error.reason == "KEY_VALUES_MISMATCH":
            reason = "the key belongs to another certificate"
        else:
            reason = str(error)
        filenames = " and ".join(dict.fromkeys([str(self._certificate), str(self._key)]))
        hint = "see dashboard-certificate and dashboard-key, or set dashboard-tls to off"
        reason, hint = _diagnose(self._certificate, self._key) or (f"{filenames}: {reason}", hint)
        return UserError(f"the dashboard's certificate cannot be used: {reason}", hint)


def _diagnose(certificate: Path, key: Path) -> tuple[str, str] | None:
    """Return a reason and a hint for a common mistake in the files, or None if there is none.

    OpenSSL's own message for these is just "PEM lib".
    """
    try:
        contents = {path: _read(path) for path in (certificate, key)}
    except OSError:
        return None

    for path, content in contents.items():
        # DER starts with the tag of an ASN.1 sequence.
        if content[:1] == b"\x30" and b"-----BEGIN " not in content:
            # In PKCS #12, the first member of the sequence is the version, 3.
            if b"\x02\x01\x03" in content[:10]:
                arguments = ["pkcs12", "-nodes"]
            else:
                arguments = ["x509" if path == certificate else "pkey", "-inform", "der"]
            command = format_command("openssl", *arguments, "-in", path, "-out", f"{path}.pem")
            return f"{path} is not PEM", f"convert it: {command}"

    if not re.search(b"-----BEGIN (X509 |TRUSTED )?CERTIFICATE-----", contents[certificate]):
        return f"{certificate} has no certificate in it", "name its file with dashboard-certificate"
    if b"PRIVATE KEY-----" not in contents[key]:
        return f"{key} has no key in it", "name its file with dashboard-key"
    if b"ENCRYPTED" in contents[key]:
        command = format_command("openssl", "pkey", "-in", key, "-out", f"{key}.pem")
        return f"the key {key} is encrypted", f"make a copy that is not: {command}"
    return None


def _read(path: Path) -> bytes:
    with path.open("rb") as file:
        return clean_pem_or_der(file.read(MAX_FILE_BYTES), f"the dashboard's TLS file {path}")


async def reload_periodically(loader: TlsContextLoader, report: EventReporter) -> None:
    """Check for a renewed certificate periodically, until cancelled."""
    warnings = WarnOnce(report.warning)
    while True:
        await asyncio.sleep(RELOAD_INTERVAL_S)
        try:
            loader.refresh()
            warnings.clear()
        except UserError as error:
            warnings.warn(f"the dashboard keeps its previous certificate: {error.with_hint}")
