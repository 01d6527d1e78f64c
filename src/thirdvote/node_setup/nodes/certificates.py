"""Install the cluster's certificate and key on its nodes.

corosync-qdevice reads them from an NSS database, which we fill with Corosync's own tool.
`thirdvote node` reads them from PEM files.

All nodes of a cluster share one certificate and key. A new certificate is installed in this order:

    every node    `back_up`, then `create_database`, which trusts the arbitrator's CA.
    first node    `create_request` creates the key, and a request for the arbitrator to sign.
    first node    `install_certificate` returns certificate and key as a PKCS#12 *bundle*.
    other nodes   `install_bundle` imports that bundle.

A repair copies another node's files instead, with `create_archive` and `extract_archive`.

The bundle has no password. If openssl is installed, it creates the key and the bundle. The NSS
tools would derive a key from the empty password in a million iterations, which takes seconds on
every node.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from thirdvote.core.portable.quoting import format_command
from thirdvote.node_setup.conf.corosync_conf import ConfError
from thirdvote.node_setup.execution.host import (
    TEMP_FILE_SCRIPT,
    Host,
    read_file,
    run_checked,
    run_script,
    try_script,
    write_file,
)
from thirdvote.node_setup.execution.steps import SetupStep

# Corosync's tool, which is not the same as NSS's `certutil`. With -i it creates the database, with
# -r a request, with -M it imports the signed certificate, and with -m a bundle.
CERTUTIL = "corosync-qdevice-net-certutil"
DATABASE_PATH = "/etc/corosync/qdevice/net/nssdb"
CSR_PATH = f"{DATABASE_PATH}/qdevice-net-node.crq"
PKCS12_PATH = f"{DATABASE_PATH}/qdevice-net-node.p12"

# The names under which Corosync's tool and daemon look for the certificates in the database.
NICKNAME = "Cluster Cert"
AUTHORITY_NICKNAME = "QNet CA"

# This is next to the database, so that `pvecm qdevice remove` deletes it too.
PEM_DIRECTORY = "/etc/corosync/qdevice/net/thirdvote"
CA_PATH = f"{PEM_DIRECTORY}/ca.crt"
CERTIFICATE_PATH = f"{PEM_DIRECTORY}/cluster.crt"
KEY_PATH = f"{PEM_DIRECTORY}/cluster.key"

# The free space that the certificates need.
MIN_FREE_BYTES = 1 << 20

MAX_REQUEST_BYTES = 16_384

# Replaces the host's openssl.cnf, which may add extensions to every request.
OPENSSL_REQ_CONFIG = b"[req]\ndistinguished_name = any\n[any]\n"

_PARENT_DIRECTORY, _, _DATABASE_NAME = DATABASE_PATH.rpartition("/")


def has_database(host: Host) -> bool:
    """Return whether the node has an NSS database, in the current or the legacy format."""
    # $1 is the database's directory.
    script = 'test -e "$1/cert9.db" || test -e "$1/cert8.db"'
    return try_script(host, script, DATABASE_PATH).status == 0


def has_any_files(host: Host) -> bool:
    """Return whether the node has any certificate files, including backups."""
    # The arguments are the two certificate directories.
    script = """
        for directory in "$@"; do
            if [ -n "$(ls -A "$directory" 2> /dev/null)" ] || [ -e "$directory.replaced" ]; then
                exit 0
            fi
        done
        exit 1
    """
    return try_script(host, script, DATABASE_PATH, PEM_DIRECTORY).status == 0


def has_certificate(host: Host) -> bool:
    """Return whether the database has the cluster's certificate.

    An interrupted installation leaves a database without it.
    """
    return host.run("certutil", "-L", "-d", DATABASE_PATH, "-n", NICKNAME).status == 0


def check_cluster_name(cluster_name: str) -> None:
    """Raise `ConfError` if Corosync's tool cannot handle this cluster name.

    The tool does not quote the name, and does not notice the resulting failure.
    """
    unsupported = sorted({character for character in cluster_name if character in ',=+<>#;"\\'})
    if unsupported or cluster_name != cluster_name.strip():
        reason = " ".join(unsupported) or "surrounding blanks"
        raise ConfError(
            f"{CERTUTIL} cannot make a request for a cluster name with {reason}: {cluster_name!r}",
            "change totem.cluster_name, or make the request with another tool and sign it with "
            "`thirdvote ca sign`",
        )


def back_up(host: Host) -> None:
    """Back up the certificate directories by renaming them to `*.replaced`.

    The backups stay until the next run. An empty file stands for a directory that did not exist.
    If there is a backup already, a killed run made it, and that run's certificates are deleted.
    """
    # The arguments are the two certificate directories.
    script = """
        set -e
        for directory in "$@"; do
            backup=$directory.replaced
            if [ -e "$backup" ]; then
                rm -rf "$directory"
            elif [ -e "$directory" ]; then
                mv "$directory" "$backup"
            else
                mkdir -p "${directory%/*}"
                : > "$backup"
            fi
        done
    """
    run_script(host, script, DATABASE_PATH, PEM_DIRECTORY, action="setting old certificates aside")


def restore(host: Host) -> None:
    """Restore the certificate directories from their backups, if there are any."""
    # The arguments are the two certificate directories.
    script = """
        set -e
        for directory in "$@"; do
            backup=$directory.replaced
            if [ -e "$backup" ]; then
                rm -rf "$directory"
            fi
            if [ -d "$backup" ]; then
                mv "$backup" "$directory"
            else
                rm -f "$backup"  # An empty file means that there was no directory.
            fi
        done
    """
    run_script(host, script, DATABASE_PATH, PEM_DIRECTORY, action="restoring old certificates")


def install_step(host: Host, description: str, install: Callable[[], None]) -> SetupStep:
    """Return a step that backs up the certificates and calls `install`. Its undo restores them."""

    def back_up_and_install() -> None:
        back_up(host)
        install()

    return SetupStep(
        f"{host.name}: {description}",
        back_up_and_install,
        undo=partial(restore, host),
        undo_description=f"{host.name}: restore the old certificates",
    )


def delete_all(host: Host) -> None:
    """Delete the key and the certificates, including their backups."""
    # The arguments are the two certificate directories.
    script = 'set -e; for folder in "$@"; do rm -rf "$folder" "$folder.replaced"; done'
    run_script(host, script, DATABASE_PATH, PEM_DIRECTORY, action="deleting certificates")


def create_database(host: Host, authority: str) -> None:
    """Create the database, with the certificate of the arbitrator's CA in it."""
    write_file(host, CA_PATH, authority.encode(), 0o644)
    # Test for free space first. On a full disk, Corosync's tool only reports a failed module.
    # The probe writes $2 bytes to a temporary file next to the database, which is $1.
    probe = 'head -c "$2" /dev/zero > "$1.new"; status=$?; rm -f "$1.new"; exit $status'
    run_script(
        host, probe, DATABASE_PATH, str(MIN_FREE_BYTES), action="making room for certificates"
    )
    run_checked(host, CERTUTIL, "-i", "-c", CA_PATH)


def create_request(host: Host, cluster_name: str) -> bytes:
    """Create the cluster's key, and return a certificate request in DER format."""
    # Both tools treat a backslash as an escape character.
    cluster_name = cluster_name.replace("\\", r"\\")
    subject = "/CN=" + cluster_name.replace("/", r"\/")
    # Over SSH, stdin is a socket, which cannot be opened as /dev/stdin. `cat` makes it a pipe.
    # $1 is the request and $2 the key to write, and $3 is the subject. Stdin is the configuration.
    openssl = (
        "cat | openssl req -config /dev/stdin -new -newkey rsa:2048 -nodes -utf8 "
        '-subj "$3" -keyout "$2" -outform DER -out "$1"'
    )
    script = (
        f'umask 077; {openssl} && test -s "$1" && test -s "$2" || {{ rm -f "$1" "$2"; exit 1; }}'
    )
    if try_script(host, script, CSR_PATH, KEY_PATH, subject, data=OPENSSL_REQ_CONFIG).status == 0:
        return read_file(host, CSR_PATH) or b""

    # Fall back to Corosync's tool. It exits with 0 even if it fails, so check the file.
    result = run_checked(host, CERTUTIL, "-r", "-n", cluster_name)
    request = read_file(host, CSR_PATH)
    if not request or len(request) > MAX_REQUEST_BYTES:
        raise ConfError(
            f"{host.name}: {CERTUTIL} made no request: {result.last_line}",
            f"try it there: {format_command(CERTUTIL, '-r', '-n', cluster_name)}",
        )
    return request


def install_certificate(host: Host, certificate: str) -> bytes:
    """Install the certificate on the node that has the key, and return the PKCS#12 bundle."""
    write_file(host, CERTIFICATE_PATH, certificate.encode(), 0o644)
    # $1 is the key, $2 the certificate, $3 the bundle to write, and $4 the name in the bundle.
    export = (
        'openssl pkcs12 -export -inkey "$1" -in "$2" -name "$4" -passout pass: '
        '-keypbe AES-256-CBC -certpbe AES-256-CBC -out "$3"'
    )
    if host.run("test", "-s", KEY_PATH).status == 0:
        arguments = (KEY_PATH, CERTIFICATE_PATH, PKCS12_PATH, NICKNAME)
        run_script(host, f"umask 077; {export}", *arguments, action="exporting the certificate")
        result = run_checked(host, CERTUTIL, "-m", "-c", PKCS12_PATH)
    else:
        # Without openssl, the key is in the database. This command also exports the bundle.
        result = run_checked(host, CERTUTIL, "-M", "-c", CERTIFICATE_PATH)

    bundle = read_file(host, PKCS12_PATH)
    if not bundle:
        raise ConfError(
            f"{host.name}: {CERTUTIL} did not accept the certificate: {result.last_line}",
            f"try it there: {CERTUTIL} -M -c {CERTIFICATE_PATH}",
        )
    _check_installed(host)
    return bundle


def install_bundle(host: Host, bundle: bytes, certificate: str, key: bytes | None) -> None:
    """Install the certificate and key on another node. `key` is the PEM key, if there is one."""
    write_file(host, PKCS12_PATH, bundle, 0o600)
    write_file(host, CERTIFICATE_PATH, certificate.encode(), 0o644)
    run_checked(host, CERTUTIL, "-m", "-c", PKCS12_PATH)
    _check_installed(host)
    if key is not None:
        write_file(host, KEY_PATH, key, 0o600)


def create_archive(host: Host) -> bytes:
    """Return a tar archive of the node's database and PEM files."""
    # In the directory $1, archive the database $2, and the PEM directory $3 if it exists. The
    # latter's subdirectory for manual nodes (`manual_steps.EXPORT_DIRECTORY`) is left out.
    script = (
        'cd "$1" && set -- "$2" $(test ! -e "$3" || echo "$3") && '
        'tar -cf - --exclude=for-other-nodes "$@"'
    )
    pem_directory_name = PEM_DIRECTORY.rpartition("/")[2]
    result = run_script(
        host,
        script,
        _PARENT_DIRECTORY,
        _DATABASE_NAME,
        pem_directory_name,
        action="reading the cluster's certificate and key",
    )
    return result.stdout


def extract_archive(host: Host, content: bytes) -> None:
    """Install the database and PEM files from the archive of another node."""
    # $1 is the parent of both certificate directories. Stdin is the archive.
    script = 'umask 077 && mkdir -p "$1" && tar -xf - -C "$1"'
    run_script(
        host,
        script,
        _PARENT_DIRECTORY,
        data=content,
        action="writing the cluster's certificate and key",
    )
    _check_installed(host)


def export_key(host: Host) -> bytes | None:
    """Extract the key from the bundle into a PEM file, unless that exists, and return the key.

    Return None if openssl is not installed. Only `thirdvote node` needs the file.
    """
    if host.run("sh", "-c", "command -v openssl").status:
        return None
    # $1 is the bundle, and $2 is the key file to write.
    convert = 'openssl pkcs12 -in "$1" -passin pass: -nomacver -nodes -nocerts | openssl pkey'
    script = (
        'set -e; umask 077; test ! -s "$2" || exit 0; '
        f'{TEMP_FILE_SCRIPT}"$2.new"; {convert} > "$new"; mv -f "$new" "$2"'
    )
    run_script(host, script, PKCS12_PATH, KEY_PATH, action="writing the key as PEM")
    return read_file(host, KEY_PATH)


def trusts_authority(host: Host, authority: str) -> bool:
    """Return whether the CA certificate in the node's database is `authority` (PEM)."""
    trusted = host.run("certutil", "-L", "-d", DATABASE_PATH, "-n", AUTHORITY_NICKNAME, "-a").text
    return "".join(trusted.split()) == "".join(authority.split())


def read_certificate(host: Host) -> str:
    """Return the cluster's certificate from the node's database as PEM, or "" if it is missing."""
    return host.run("certutil", "-L", "-d", DATABASE_PATH, "-n", NICKNAME, "-a").text


def _check_installed(host: Host) -> None:
    run_checked(host, "certutil", "-L", "-d", DATABASE_PATH, "-n", NICKNAME)
