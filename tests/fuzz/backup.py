"""Backup files through status, hashkv and restore.

The file is written with odd records, then its pages are damaged and its checksums repaired. It must
be refused with a BoltError that leaves nothing behind, or give a data directory that works: a
member can read it, write to it, expire its leases, compact it and back it up again.
"""

import hashlib
import io
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from tests.fuzz import protobufs
from tests.fuzz.choices import Choices
from tests.support.kv.auth_management import Managed
from tests.support.kv.driver import SqliteDriver
from tests.support.storage.bolt_file import write
from trouped.actors.shared.lease_clocks import ClockFile
from trouped.etcdpb import auth_pb2, kv_pb2, lease_pb2
from trouped.etcdpb import rpc_pb2 as pb
from trouped.policy.lease_expiry import CHECKPOINT_NS, SECOND_NS, Lessor
from trouped.storage.bolt import pages, records
from trouped.storage.bolt.dump import dump
from trouped.storage.bolt.hashkv import hash_keys
from trouped.storage.bolt.load import check
from trouped.storage.bolt.reader import BoltFile
from trouped.storage.bolt.restore import NewCluster, restore
from trouped.storage.bolt.status import status_of
from trouped.storage.bolt.writer import PAGE_BYTES
from trouped.storage.db.leases import load_leases

FOUNDING: Final = NewCluster("a", {"a": ["http://a:1"]}, "token")
VALUES: Final = (b"", b"1", b"v" * 1500, b"w" * 9000)


def _number(choices: Choices, usual: int) -> int:
    """Return an int64, mostly the usual one."""
    number = choices.integer() if choices.one_in(8) else usual
    return (number + (1 << 63)) % (1 << 64) - (1 << 63)


def _revision(choices: Choices, usual: int) -> bytes:
    return records.revision_key(_number(choices, usual) % (1 << 64), choices.below(2))


def _history(choices: Choices) -> dict[bytes, bytes]:
    rows = {}
    for revision in choices.repeat(12):
        place = _revision(choices, revision + 2) + choices.pick((b"", b"", b"", b"t"))
        row = kv_pb2.KeyValue(
            key=choices.blob(protobufs.KEYS, 32),
            create_revision=_number(choices, 2),
            mod_revision=revision + 2,
            version=_number(choices, 1),
            value=choices.pick(VALUES),
            lease=_number(choices, choices.below(3)),
        )
        rows[choices.damaged(place, 128)] = choices.blob(
            [row.SerializeToString()] * 15 + [b""], 128
        )
    return rows


def _buckets(choices: Choices) -> dict[bytes, dict[bytes, bytes]]:
    def generated(kind: type) -> bytes:
        return protobufs.message(choices, kind.DESCRIPTOR)

    def lease(number: int) -> bytes:
        ttl, remaining = _number(choices, 60), _number(choices, 0)
        record = lease_pb2.Lease(ID=_number(choices, number), TTL=ttl, RemainingTTL=remaining)
        return record.SerializeToString()

    compactions = (records.SCHEDULED_COMPACT, records.FINISHED_COMPACT)
    auth_revision = (_number(choices, 1) % (1 << 64)).to_bytes(8)
    return {
        records.KEY: _history(choices),
        records.META: {compactions[n]: _revision(choices, 3) for n in choices.repeat(2)},
        records.LEASE: {bytes([n + 1]): lease(n + 1) for n in choices.repeat(2)},
        records.ALARM: {generated(pb.AlarmMember): b"" for _ in choices.repeat(2)},
        records.AUTH: {
            records.AUTH_ENABLED: choices.pick((b"\0", b"\0", b"\1")),
            records.AUTH_REVISION: choices.damaged(auth_revision, 16),
        },
        records.AUTH_ROLES: {
            choices.blob(protobufs.NAMES): generated(auth_pb2.Role) for _ in choices.repeat(2)
        },
        records.AUTH_USERS: {
            choices.blob(protobufs.NAMES): generated(auth_pb2.User) for _ in choices.repeat(2)
        },
    }


def _file(choices: Choices) -> bytes:
    buckets = sorted(_buckets(choices).items())
    if choices.one_in(16):
        del buckets[choices.below(len(buckets))]
    buffer = io.BytesIO()
    write(buffer, [(name, sorted(e for e in rows.items() if e[0])) for name, rows in buckets])
    data = bytearray(buffer.getvalue()[: -pages.SHA_BYTES])
    for _ in choices.repeat(choices.pick((0, 1, 4))):  # headers and elements are at a page's start
        offset = PAGE_BYTES * choices.below(len(data) // PAGE_BYTES) + choices.below(256)
        data[offset] = choices.below(256)
    for start in (pages.HEADER.size, PAGE_BYTES + pages.HEADER.size):
        end = start + pages.META.size
        pages.CHECKSUM.pack_into(data, end, pages.fnv(bytes(data[start:end])))
    if choices.one_in(32):
        del data[choices.below(len(data)) :]
    return bytes(data) + hashlib.sha256(data).digest()


def run(choices: Choices, folder: Path) -> None:
    bump = choices.pick((0, 0, 0, 0, 0, 1000, 1 << 38, 1 << 39, 1 << 64))
    path, data_dir = folder / "backup", folder / "data"
    path.write_bytes(_file(choices))
    try:
        with BoltFile(path) as file:
            with suppress(pages.BoltError):
                assert status_of(file).size <= path.stat().st_size
            with suppress(pages.BoltError):
                hash_keys(file, choices.below(8))
            file.check_sha()
            check(file)
            restore(file, data_dir, FOUNDING, wal_dir=None, bump=bump)
    except pages.BoltError:
        assert not data_dir.exists(), "a refused restore left files behind"
        return
    use_database(data_dir / "member" / "db", folder)


def use_database(directory: Path, folder: Path) -> None:
    """Read, write, compact and back up a restored database, as a member would."""
    with (
        closing(SqliteDriver(directory)) as driver,
        closing(ClockFile(folder / "leases")) as clocks,
    ):
        clocks.begin(1)
        leases = load_leases(driver.store)
        lessor = Lessor(clocks, checkpoint_ns=CHECKPOINT_NS)
        list(lessor.promote([leases], SECOND_NS, SECOND_NS))
        machine = driver.machine
        Managed(driver).ask(pb.AuthRoleAddRequest(name="new"), ("root", machine.auth >> 1))
        for revision in (0, max(1, machine.compact_revision)):
            everything = driver.range_of_view(
                pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
            )
        driver.prune()
        history_hash = driver.reader.hash_kv()
        while not history_hash.step():
            pass
        history_hash.close()
        driver.propose(
            *[
                pb.PutRequest(key=key)
                for key in (*protobufs.KEYS, *(k.key for k in everything.kvs))
            ],
            *[pb.LeaseRevokeRequest(ID=lease.id) for lease in leases],
            pb.CompactionRequest(revision=machine.revision),
        )
        driver.prune()
        with (folder / "again").open("w+b") as again:
            dump(directory, again)
    with BoltFile(folder / "again") as file:
        status_of(file)
