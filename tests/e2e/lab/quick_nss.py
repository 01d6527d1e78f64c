"""Makes NSS's `pk12util` export a key in milliseconds instead of seconds.

NSS derives the keys of a PKCS #12 file with 600,000 iterations, and has no setting for that. Each
machine therefore mounts a copy of its own library in which only this number is smaller. The file
records the number, so importing and converting it are quick too.
"""

from contextlib import contextmanager

# On other architectures, the number is spread over several instructions, so NSS stays as it is.
LIBRARY = "/usr/lib/x86_64-linux-gnu/libsmime3.so"
QUICK_LIBRARY = "/run/quick-libsmime3.so"

# 600,000 and 600, as little-endian integers.
STOCK_ITERATIONS = r"\xc0\x27\x09\x00"
QUICK_ITERATIONS = r"\x58\x02\x00\x00"

# This needs a private mount namespace with its own /run.
QUICK_NSS_SCRIPT = f"""
if [ -e {LIBRARY} ]; then
    LC_ALL=C sed 's/{STOCK_ITERATIONS}/{QUICK_ITERATIONS}/g' {LIBRARY} > {QUICK_LIBRARY}
    mount --bind {QUICK_LIBRARY} {LIBRARY}
fi
"""


@contextmanager
def stock_nss(machine):
    """Let a machine export keys as slowly as a real node. It must stay on meanwhile."""
    machine.run("sh", "-c", f"[ ! -e {LIBRARY} ] || umount --lazy {LIBRARY}")
    try:
        yield
    finally:
        machine.run("sh", "-c", f"[ ! -e {LIBRARY} ] || mount --bind {QUICK_LIBRARY} {LIBRARY}")
