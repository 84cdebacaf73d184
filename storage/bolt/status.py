"""Summarizes a backup file with the same figures as `etcdutl snapshot status`."""

from __future__ import annotations

from itertools import chain

import google_crc32c

from trouped.base.records import frozen
from trouped.storage.bolt.pages import BoltError
from trouped.storage.bolt.reader import BoltFile
from trouped.storage.bolt.records import KEY, META, STORAGE_VERSION, decode_change, decode_revision


@frozen
class Status:
    """The summary of a backup file, as `etcdutl snapshot status` reports it.

    `keys` counts the keys that are not deleted, and `size` is in bytes. `version` is the etcd
    storage version recorded in the file, or "" if the file records none.
    """

    hash: int
    revision: int
    keys: int
    size: int
    version: str


def status_of(file: BoltFile) -> Status:
    """Read a whole backup and summarize it. Holds all key names in memory. Raises BoltError."""
    crc = 0
    living: set[bytes] = set()
    revision = 0
    for name in file.buckets:
        crc = google_crc32c.extend(crc, name)
        for rows in file.leaves(name):
            crc = google_crc32c.extend(crc, b"".join(chain.from_iterable(rows)))
            if name != KEY:
                continue
            for row in rows:
                change = decode_change(row)
                if change is None:  # etcd treats a blank revision as a key with an empty name
                    living.add(b"")
                elif change.version:
                    living.add(change.key)
                else:
                    living.discard(change.key)
            revision = decode_revision(rows[-1][0])[0] if rows else 0
    if KEY not in file.buckets:
        raise BoltError("not a snapshot of etcd: it has no bucket 'key'")
    version = dict(file.entries(META)).get(STORAGE_VERSION, b"").decode(errors="replace")
    return Status(crc, revision, len(living), file.size, version)
