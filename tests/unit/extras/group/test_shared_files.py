"""Tests for files that arbitrators share through a real etcd, including corrupted ones."""

import asyncio
import json
import os
import secrets
import shutil
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.loop_clock import wait_until
from tests.support.rights import needs_other_users
from tests.support.servers.etcd import needs_etcd, run_etcd
from thirdvote.certificates import files, revocation_list
from thirdvote.core.portable.join_url import JoinUrl, Token
from thirdvote.core.settings import GROUP_STATE_FILE, SHARED_SETTINGS_FILE, Settings
from thirdvote.errors import UserError
from thirdvote.extras.group import encryption, group_join, membership, shared_files, unsigned
from thirdvote.extras.group.election import StartLeading
from thirdvote.extras.group.encryption import DecryptionError, GroupCipher
from thirdvote.extras.group.etcd_operations import Group, Put, Range, Transaction
from thirdvote.extras.group.member import GroupMember
from thirdvote.extras.group.membership import GroupMembership
from thirdvote.extras.group.shared_files import SharedFiles

pytestmark = needs_etcd

CA = "pki/ca.crt"
KEY = "pki/ca.key"
REVOKED = "pki/revoked"
JOIN_URL = JoinUrl("192.0.2.1", 5443, Token(bytes(8), bytes(16), bytes(32)))


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with run_etcd(tmp_path_factory.mktemp("etcd")) as server:
        yield server


@dataclass
class RealGroup:
    """A group whose files are in a real etcd.

    Arbitrators are identified by the names of their data directories. In the `group` fixture, "a"
    leads and has shared its files, and "b" is a standby that has not fetched them yet.
    """

    etcd: object
    name: str
    directory: Path
    term: int = 0

    def transact(self, *operations):
        def steps():
            return (yield Transaction((), operations))

        with closing(self.etcd.client()) as client:
            return client.run(steps(), timeout_s=30.0)

    def start(self):
        leader = Group(self.name).key("leader")
        self.transact(Put(leader, b"{}"))
        (leader_entry,) = self.transact(Range(leader)).ranges[0]
        self.term = leader_entry.create_revision
        self.write("a", CA, b"certificate")
        self.write("a", KEY, b"key")
        self.share("a")

    def write(self, arbitrator, name, content):
        path = self.directory / arbitrator / name
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.write_bytes(content)

    def read(self, arbitrator, name):
        return (self.directory / arbitrator / name).read_bytes()

    def join(self, arbitrator):
        (self.directory / arbitrator).mkdir(mode=0o700)
        shutil.copy(self.directory / "a" / "group.key", self.directory / arbitrator)

    def share(self, arbitrator):
        return SharedFiles(self.directory / arbitrator, self.etcd.url(self.name)).share(self.term)

    def fetch(self, arbitrator):
        return SharedFiles(self.directory / arbitrator, self.etcd.url(self.name)).fetch()

    @property
    def list_key(self):
        return Group(self.name).key("files")

    def chunks(self):
        """Return the encrypted contents of the files, by etcd key."""
        return {
            entry.key: entry.value
            for entry in self.transact(Range(self.list_key + b"/", is_prefix=True)).ranges[0]
        }

    def read_list(self):
        """Return the encrypted file list."""
        (entry,) = self.transact(Range(self.list_key)).ranges[0]
        return entry.value

    def delete_from_etcd(self):
        self.etcd.ctl("del", "--prefix", self.list_key.decode())

    def write_list(self, file_list):
        """Write an encrypted file list, as a buggy arbitrator or another version might."""
        key = encryption.decode_key(self.read("a", "group.key").decode())
        encrypted = GroupCipher(key).encrypt(self.list_key, json.dumps(file_list).encode())
        self.transact(Put(self.list_key, encrypted))


@pytest.fixture
def group(etcd, tmp_path):
    real_group = RealGroup(etcd, f"g{secrets.token_hex(4)}", tmp_path)
    real_group.start()
    real_group.join("b")
    return real_group


def has_files(group, arbitrator):
    return (group.directory / arbitrator / "pki").exists()


def test_other_members_fetch_files(group):
    assert group.fetch("b") == []
    assert group.read("b", CA) == b"certificate"
    assert group.read("b", KEY) == b"key"


@needs_other_users
def test_fetch_as_root_chowns_to_data_directory_owner(group):
    """The service runs as that user, and writes there when it leads."""
    group.write("a", "enroll/empty", b"")
    group.share("a")
    os.chown(group.directory / "b", 12_345, 12_346)
    group.fetch("b")
    for name in ("enroll", "enroll/empty", CA):
        assert (group.directory / "b" / name).stat().st_uid == 12_345


def test_leader_with_full_disk_still_shares_files(group, monkeypatch):
    write = files.write

    def write_to_full_disk(path, *rest):
        if path.name == GROUP_STATE_FILE:
            raise UserError("no space left on device", "make room")
        write(path, *rest)

    group.write("a", CA, b"renewed")
    with monkeypatch.context() as patch:
        patch.setattr(files, "write", write_to_full_disk)
        group.share("a")
    group.fetch("b")

    assert group.read("b", CA) == b"renewed"
    assert group.share("a") == []


def truncate_list(group):
    group.transact(Put(group.list_key, group.read_list()[:-1]))


@pytest.mark.parametrize(
    "damage",
    [
        truncate_list,
        lambda group: group.transact(Put(group.list_key, b"")),
        lambda group: group.transact(Put(group.list_key, b"written by hand")),
        lambda group: group.write_list({"form": 1}),
        lambda group: group.write_list({"form": 1, "version": 2, "files": {CA: {"mode": 0}}}),
        lambda group: group.write_list([]),
    ],
    ids=["truncated", "empty", "unencrypted", "no files", "incomplete entry", "not an object"],
)
def test_corrupt_list_is_reported_and_can_be_rewritten(group, damage):
    list_key = group.list_key.decode()
    expected = f"the list of shared files in etcd, {list_key}, is damaged"
    damage(group)

    for action in (lambda: group.fetch("b"), lambda: group.share("a")):
        with pytest.raises(UserError, match=expected) as caught:
            action()
        assert f" del --prefix {list_key}." in caught.value.hint
    assert not has_files(group, "b")

    # Follow the hint.
    group.delete_from_etcd()
    group.share("a")
    group.fetch("b")

    assert group.read("b", CA) == b"certificate"


def swap_chunks(group):
    (first_key, _), (_, second_value) = group.chunks().items()
    group.transact(Put(first_key, second_value))


@pytest.mark.parametrize(
    "damage",
    [
        swap_chunks,
        lambda group: group.transact(Put(next(iter(group.chunks())), b"x")),
        lambda group: group.etcd.ctl("del", next(iter(group.chunks())).decode()),
    ],
    ids=["swapped", "overwritten", "deleted"],
)
def test_corrupt_file_is_reported_and_none_is_replaced(group, damage):
    group.fetch("b")
    for name in (CA, KEY):
        group.write("a", name, b"new")
    group.share("a")
    damage(group)
    with pytest.raises(
        UserError, match=f"the file {CA} in etcd is damaged or incomplete; nothing was changed here"
    ):
        group.fetch("b")
    assert group.read("b", CA) == b"certificate"
    assert group.read("b", KEY) == b"key"


def test_files_from_newer_version_are_untouched(group):
    group.write_list({"form": 2})
    for action in (lambda: group.fetch("b"), lambda: group.share("a")):
        with pytest.raises(UserError, match="later version of thirdvote") as caught:
            action()
        assert caught.value.hint == "update thirdvote here"


def test_oversized_files_are_not_shared(group, monkeypatch):
    monkeypatch.setattr(shared_files, "MAX_TOTAL_BYTES", 1 << 20)
    group.write("a", "pki/inventory.db", secrets.token_bytes(2 << 20))

    with pytest.raises(
        UserError, match="have 2 MiB, more than 1; none was written to etcd"
    ) as caught:
        group.share("a")
    assert "pki/inventory.db" in caught.value.hint

    group.fetch("b")

    assert not (group.directory / "b" / "pki" / "inventory.db").exists()


@pytest.mark.slow
async def test_status_reports_why_files_cannot_be_shared(tmp_path):
    """The arbitrator leads and votes, but no standby could take over."""
    with run_etcd(tmp_path / "etcd", options=("--max-request-bytes", "4096")) as etcd:
        group = RealGroup(etcd, "main", tmp_path)
        group.write("a", CA, b"x" * 1_000)
        group.write("a", KEY, secrets.token_bytes(9_000))
        member = GroupMember(Settings(data=str(tmp_path / "a"), ledger=f"etcd://{etcd.hosts}/main"))
        member.term = member.files.term = 1
        sync_task = asyncio.create_task(member.files.run())
        await wait_until(lambda: member.status()["problem"])
        sync_task.cancel()
        assert "does not accept a request of this size" in member.status()["problem"]


async def test_new_leader_fetches_files_before_writing(group):
    """The new leader was elected before it had the latest files.

    If its term applied to files immediately, it would overwrite them with its older copies.
    """
    group.fetch("b")
    group.write("a", CA, b"renewed")
    group.share("a")
    member = GroupMember(
        Settings(data=str(group.directory / "b"), ledger=f"etcd://{group.etcd.hosts}/{group.name}")
    )
    member._apply_effect(StartLeading(group.term))
    assert await member.files.sync_while(lambda: True)
    assert group.read("b", CA) == b"renewed"

    member.files.term = member.term
    group.write("b", KEY, b"new key")
    await member.files.sync()
    group.fetch("a")

    assert group.read("a", CA) == b"renewed"
    assert group.read("a", KEY) == b"new key"


def test_revocation_lists_are_merged(group):
    """One certificate was revoked locally while offline, and another by the leader."""
    group.write("a", REVOKED, b"serial a1 2099-01-01 lab: stolen\n")
    group.share("a")
    group.fetch("b")
    group.write("b", REVOKED, b"serial b2 2099-01-01 lab: stolen\n")
    group.write(
        "a", REVOKED, b"serial a1 2099-01-01 lab: stolen\nserial a2 2099-01-01 lab: stolen\n"
    )
    group.share("a")

    assert group.fetch("b") == []
    assert set(revocation_list.read(group.directory / "b" / "pki").certificates) == {
        0xA1,
        0xA2,
        0xB2,
    }


@pytest.mark.parametrize(("member", "owner"), [("a", "leader's"), ("b", "local")])
def test_revocation_list_in_utf16_is_not_merged(group, member, owner):
    group.write("a", REVOKED, b"")
    group.share("a")
    group.fetch("b")
    group.write("a", REVOKED, b"cluster - lab\n")
    group.write(member, REVOKED, "cluster - web\n".encode("utf-16"))
    group.share("a")
    before = group.read("b", REVOKED)

    with pytest.raises(UserError, match=f"the {owner} pki/revoked is not UTF-8"):
        group.fetch("b")
    assert group.read("b", REVOKED) == before


def test_large_file_is_shared(group):
    content = secrets.token_bytes(5 << 20)
    group.write("a", "pki/inventory.db", content)
    group.share("a")
    group.fetch("b")

    assert group.read("b", "pki/inventory.db") == content


def test_member_without_files_waits_for_group_files(group):
    group.delete_from_etcd()

    with pytest.raises(UserError, match="neither here nor in etcd") as caught:
        group.fetch("b")
    assert "start the last leader" in caught.value.hint


def test_newer_files_are_backed_up_if_older_copy_wins(group):
    group.fetch("b")
    group.write("a", CA, b"newer")
    group.share("a")
    group.delete_from_etcd()
    group.write("b", KEY, b"changed by the next leader")
    group.share("b")
    (note,) = group.fetch("a")
    (backup_directory,) = group.directory.glob("a/before-group-*")
    assert str(backup_directory) in note
    assert (backup_directory / CA).read_bytes() == b"newer"
    assert group.read("a", CA) == b"certificate"
    assert group.read("a", KEY) == b"changed by the next leader"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", "group.key, is damaged"),
        ("c2hvcnQ=\n", "group.key, is damaged"),
        ("no base64!\n", "group.key, is damaged"),
        (None, "group.key, is missing"),
        (
            f"{encryption.encode_key(encryption.generate_key())}\n",
            r"cannot be opened with \S+group.key: another key, or damaged",
        ),
    ],
    ids=["empty", "too short", "no base64", "missing", "another one"],
)
def test_wrong_key_error_explains_how_to_copy_key(group, text, expected):
    group.fetch("b")
    key = group.directory / "b" / "group.key"
    if text is None:
        key.unlink()
    else:
        key.write_text(text)
    group.write("a", CA, b"new")
    group.share("a")

    with pytest.raises(UserError, match=expected) as caught:
        group.fetch("b")
    hint = "run here what this prints on the leader: thirdvote enroll arbitrator  # there;"
    assert hint in caught.value.hint
    assert group.read("b", CA) == b"certificate"

    shutil.copy(group.directory / "a" / "group.key", key)
    group.fetch("b")

    assert group.read("b", CA) == b"new"


def test_key_rotation_reencrypts_all_files(group):
    leader = group.directory / "a"
    standby = group.directory / "b"
    key_file = leader / "group.key"
    group.fetch("b")
    old_chunks = group.chunks()
    old_cipher = encryption.load_cipher(key_file)

    for _ in range(2):  # the first renewal was interrupted before writing to etcd
        key_file.write_bytes(encryption.rotated_key_file(key_file))
    group.share("a")

    # Only the new key remains, and the old one decrypts nothing.
    assert key_file.read_text().count("\n") == 1
    assert not group.chunks().keys() & old_chunks.keys()

    encrypted = group.chunks() | {group.list_key: group.read_list()}
    for key, value in encrypted.items():
        with pytest.raises(DecryptionError):
            old_cipher.decrypt(key, value)

    # The standby is locked out.
    group.write("a", KEY, b"new")
    group.share("a")

    with pytest.raises(UserError, match="cannot be opened with"):
        group.fetch("b")
    assert group.read("b", KEY) == b"key"

    # An invitation gives it the new key.
    ledger = group.etcd.url(group.name)
    membership.write(standby, GroupMembership(ledger))
    assert group_join.is_member(standby)

    group_join.accept_keys(standby, JOIN_URL, group_join.create_invitation(leader, ledger))
    assert group.fetch("b") == []
    assert group.read("b", KEY) == b"new"


@pytest.mark.parametrize("joined", [None, "by a token"])
def test_new_etcd_password_is_written_to_configured_file(group, joined):
    """After a theft, the operator changed the password only in the leader's file."""
    ledgers = {}
    for name, password in (("a", "new\n"), ("b", "old\n")):
        path = group.directory / f"password-{name}"
        path.write_text(password)
        path.chmod(0o640)
        ledgers[name] = f"etcd://arbiter@192.0.2.1/{group.name}?password-file={path}"
    membership.write(group.directory / "b", GroupMembership(ledgers["b"], joined))
    invitation = group_join.create_invitation(group.directory / "a", ledgers["a"])

    group_join.accept_keys(group.directory / "b", JOIN_URL, invitation, ledgers["b"])

    password_file = group.directory / "password-b"
    assert password_file.read_text() == "new\n"
    assert password_file.stat().st_mode & 0o777 == 0o640


def test_keys_for_another_group_are_rejected(group):
    membership.write(group.directory / "b", GroupMembership(group.etcd.url(group.name)))
    invitation = group_join.create_invitation(group.directory / "a", group.etcd.url("another"))
    with pytest.raises(UserError, match="the URL is for the group 'another'"):
        group_join.accept_keys(group.directory / "b", JOIN_URL, invitation)


def test_non_member_is_told_how_to_join(group):
    (group.directory / "b" / "group.key").unlink()
    with pytest.raises(UserError, match="has a certificate authority already") as caught:
        group.fetch("b")
    assert "thirdvote enroll arbitrator" in caught.value.hint


def test_etcd_credential_files_are_copied_verbatim(group):
    """A certificate may have a comment in any encoding."""
    certificate = group.directory / "ca.pem"
    certificate.write_bytes("# Müller\n".encode("latin-1"))
    invitation = group_join.create_invitation(
        group.directory / "a", f"etcds://192.0.2.1/x?ca={certificate}"
    )
    received = json.loads(json.dumps(invitation))

    group_join.accept(group.directory / "b", JOIN_URL, received)

    assert group.read("b", "etcd/ca") == certificate.read_bytes()


def join_with_ledger_setting(group, data, local_url):
    invitation = group_join.create_invitation(group.directory / "a", "etcd://192.0.2.1,192.0.2.2/x")
    data.mkdir()
    group_join.accept(data, JOIN_URL, invitation, local_url)


def test_join_keeps_ledger_setting_for_same_group(group):
    data = group.directory / "new"
    reordered_url = "etcd://192.0.2.2,192.0.2.1/x"

    join_with_ledger_setting(group, data, reordered_url)

    assert membership.read(data).ledger == reordered_url


@pytest.mark.parametrize(
    "local_url", ["etcd://192.0.2.1/y", "etcd://192.0.2.9/x"], ids=["another group", "another etcd"]
)
def test_join_rejects_ledger_setting_for_other_group(group, local_url):
    """With a different etcd, the arbitrator would become a second leader."""
    data = group.directory / "new"

    with pytest.raises(UserError, match="names another group, or another etcd"):
        join_with_ledger_setting(group, data, local_url)

    assert not list(data.iterdir())


def test_download_revokes_the_permission_to_read_unsigned(group):
    """Otherwise, a replayed manifest without the shared settings would bring it back."""
    group.write("a", SHARED_SETTINGS_FILE, b"{}")
    group.share("a")
    membership.write(group.directory / "b", GroupMembership("etcd://a/b", may_read_unsigned=True))
    group.fetch("b")

    (group.directory / "a" / SHARED_SETTINGS_FILE).unlink()
    group.share("a")
    group.fetch("b")

    assert not unsigned.use_permission(group.directory / "b")


@pytest.mark.slow
def test_fetch_without_news_writes_nothing(group):
    """A member with a full disk must still be able to start."""
    group.write("a", SHARED_SETTINGS_FILE, b"{}")
    group.share("a")
    group.fetch("b")
    state = GroupMembership("etcd://a/b", may_read_unsigned=True)
    membership.write(group.directory / "b", state)

    group.fetch("b")

    assert membership.read(group.directory / "b") == state
