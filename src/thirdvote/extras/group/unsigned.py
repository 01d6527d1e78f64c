"""Decide whether a leader may read a ledger and a history that lack the group's signature.

Anyone who can write to etcd can remove a signature, so nothing in etcd can excuse a missing one.
Only `GroupMembership.may_read_unsigned` in this arbitrator's own data directory does. It is set:

- In a directory that comes from version 0.1.0, which signed nothing.
- In a group without a CA, which has no key either. It gets both if TLS is turned on later.

The permission is good for one term, in which the leader signs what it has read. It is void as soon
as another leader has done so.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from thirdvote.certificates import files
from thirdvote.core.settings import GROUP_KEY_FILE, SHARED_SETTINGS_FILE, Settings
from thirdvote.errors import UserError
from thirdvote.extras.group import membership
from thirdvote.types import TlsSupport


def permit_if_keyless(settings: Settings) -> None:
    """Record the permission if this member's group cannot sign."""
    data = Path(settings.data)
    has_own_ca = settings.tls is not TlsSupport.UNSUPPORTED and not settings.certificates
    # Without the permission, a vote only waits longer once TLS is turned on.
    with suppress(UserError):
        if not has_own_ca and not files.exists(data / GROUP_KEY_FILE):
            _set_permission(data, is_permitted=True)


def revoke_if_signed(data: Path) -> None:
    """Revoke the permission if a leader has signed. May raise `UserError`."""
    # From 0.2.0 on, every leader that signs also shares this file.
    if files.exists(data / SHARED_SETTINGS_FILE):
        _set_permission(data, is_permitted=False)


def use_permission(data: Path) -> bool:
    """Return whether this term may begin with unsigned values, and revoke that for later terms."""
    # A permission that cannot be revoked is not used, because it would be good a second time.
    with suppress(UserError):
        revoke_if_signed(data)
        # A group without a key verifies nothing, and needs the permission once it has one.
        return files.exists(data / GROUP_KEY_FILE) and _set_permission(data, is_permitted=False)
    return False


def _set_permission(data: Path, *, is_permitted: bool) -> bool:
    """Store the permission, and return whether it has changed. May raise `UserError`."""
    state = membership.read(data)
    if state is None or state.may_read_unsigned == is_permitted:
        return False
    membership.write(data, replace(state, may_read_unsigned=is_permitted))
    return True
