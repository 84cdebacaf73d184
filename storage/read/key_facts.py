"""Reads what the database says about one key or lease, for `troupectl explain`. No value is read.

A lock or an election is a set of keys that begin with its name and a slash. etcd's clients end each
with their lease's ID, and the key that was created first holds the lock.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Any, Final

import apsw

from trouped.base.key_names import key_text, prefix_end
from trouped.kv.store import SUB_BITS, row_id
from trouped.storage.db.database import DatabaseError, open_current

CONTENDERS_MAX: Final = 10_000
CONTENDERS_SHOWN: Final = 8
KEYS_SHOWN: Final = 3
Facts = dict[str, Any]
_ATTACHED: Final = "FROM key WHERE lease = ? AND lease != 0 AND version > 0"
_BELOW: Final = "FROM key WHERE key >= ? AND key < ?"


def read_facts(directory: Path, key: bytes, lease: int, deleted_at: int = 0) -> Facts:
    """Describe a key, a lock of that name, and a lease, in one transaction. Raises DatabaseError.

    An empty key or a lease of 0 is not looked up. `deleted` names keys of the revision
    `deleted_at`.
    """
    _, connection = open_current(directory)
    try:
        with closing(connection):
            connection.execute("BEGIN")
            index, revision, compacted = connection.execute(
                "SELECT applied_index, revision, compact_revision FROM progress"
            ).get
            found, lock = _key_and_lock(connection, key) if key else (None, None)
            leases = {lease, found["lease"] if found else 0}
            statement = "SELECT key FROM history WHERE id >= ? AND id < ? LIMIT ?"
            bounds = row_id(deleted_at), row_id(deleted_at + 1), KEYS_SHOWN
            return {
                "applied_index": index,
                "revision": revision,
                "compact_revision": max(0, compacted),
                "key": found,
                "lock": lock,
                "leases": [facts for one in leases if (facts := _lease(connection, one))],
                "deleted": [key_text(name) for (name,) in connection.execute(statement, bounds)],
            }
    except apsw.Error as error:
        raise DatabaseError(f"cannot read the database in {directory}: {error}") from error


def _key_and_lock(connection: apsw.Connection, key: bytes) -> tuple[Facts | None, Facts | None]:
    """For the name of a lock that is free, the key is the last one that has contended for it."""
    found = _key(connection, key)
    if found is not None and _is_contender(key, found["lease"]):
        return found, _lock(connection, key.rpartition(b"/")[0])
    for name in dict.fromkeys((key, key.removesuffix(b"/"))):
        if lock := _lock(connection, name):
            return found, lock
    if found is None:
        name = key.removesuffix(b"/")
        statement = f"SELECT key {_BELOW} ORDER BY id DESC LIMIT 1"
        last = connection.execute(statement, (name + b"/", prefix_end(name + b"/"))).get
        gone = last and _key(connection, last)
        if gone and _is_contender(last, gone["lease"]) and last.rpartition(b"/")[0] == name:
            return gone, {"name": key_text(name), "count": 0, "contenders": []}
    return found, None


def _key(connection: apsw.Connection, key: bytes) -> Facts | None:
    """For a deleted key, `lease` is the one that it had, or None if that has been compacted."""
    row = connection.execute(
        "SELECT id, create_revision, version, lease FROM key WHERE key = ?", (key,)
    ).get
    if row is None:
        return None
    row_number, create_revision, version, lease = row
    if not version:
        statement = "SELECT lease FROM history WHERE id = (SELECT prev FROM history WHERE id = ?)"
        lease = connection.execute(statement, (row_number,)).get
    return {
        "name": key_text(key),
        "hex": key.hex(),
        "exists": version > 0,
        "revision": row_number >> SUB_BITS,
        "create_revision": create_revision,
        "version": version,
        "lease": lease,
    }


def _is_contender(key: bytes, lease: int | None) -> bool:
    return bool(lease) and key.endswith(f"/{lease:x}".encode())


def _lock(connection: apsw.Connection, name: bytes) -> Facts | None:
    """Any key below the name contends, as for etcd's clients. `count` is None if too many do."""
    prefix = name + b"/"
    rows: list[Any] = connection.execute(
        f"SELECT create_revision, id, lease, substr(key, 1, ?) {_BELOW} AND version > 0 LIMIT ?",
        (len(prefix) + 256, prefix, prefix_end(prefix), CONTENDERS_MAX + 1),
    ).fetchall()
    if not any(lease and key == prefix + f"{lease:x}".encode() for _, _, lease, key in rows):
        return None
    if len(rows) > CONTENDERS_MAX:
        return {"name": key_text(name), "count": None, "contenders": []}
    contenders = [
        {"key": key_text(key), "lease": lease, "revision": row_number >> SUB_BITS}
        for _, row_number, lease, key in sorted(rows)[:CONTENDERS_SHOWN]
    ]
    return {"name": key_text(name), "count": len(rows), "contenders": contenders}


def _lease(connection: apsw.Connection, lease: int | None) -> Facts | None:
    ttl = connection.execute("SELECT ttl FROM leases WHERE id = ?", (lease,)).get
    if ttl is None:
        return None
    keys = connection.execute(f"SELECT key {_ATTACHED} ORDER BY key LIMIT ?", (lease, KEYS_SHOWN))
    return {
        "id": lease,
        "ttl": ttl,
        "keys": [key_text(key) for (key,) in keys],
        "key_count": connection.execute(f"SELECT count(*) {_ATTACHED}", (lease,)).get,
    }
