"""Keeps the tree of the v2 API in a backup file, in a bucket that etcd ignores.

The bucket exists only if the tree does. Its first entry holds the tree's index, and each further
one a node. Past events are left out, so a watch from before the restore gets an error.
"""

from itertools import chain
from struct import Struct
from typing import Final

from trouped.storage.bolt.pages import BoltError
from trouped.storage.bolt.reader import BoltFile
from trouped.storage.bolt.records import COUNTER_MAX, Entry
from trouped.storage.bolt.writer import PAGE_BYTES, ROOT_PAGE, Bucket
from trouped.storage.db.queries import Queries
from trouped.storage.db.store import SqliteStore
from trouped.storage.db.zero_tails import checked_value
lazy from trouped.kv.v2.node import Node
lazy from trouped.storage.db.v2_tree import TreeReads, tree_rows

V2: Final = b"troupedV2"
START_BYTES: Final = (ROOT_PAGE + 1) * PAGE_BYTES
"""The start of a backup that trouped has written names all its buckets."""
_INDEX: Final = b"\0"
_FIELDS: Final = Struct(">?qqq")
"""Precedes a node's value: whether it is a directory, its two indexes, and its expiry."""
_ORDER: Final = "FROM v2_node ORDER BY parent, name"
_NODES: Final = (
    f"SELECT parent, name, {checked_value('v2_node')}, is_dir, created, modified, expires {_ORDER}"
)
_LENGTHS: Final = (
    f"SELECT {_FIELDS.size} + length(parent) + 1 + length(name) + length(value) {_ORDER}"
)
_HEAD: Final = Struct(">QI")
"""A node's key: its position, and the length of its path. A path may be too long for a key."""


def v2_bucket(queries: Queries) -> Bucket:
    """Return the bucket of a database that has the tree's tables."""
    index = TreeReads(queries).index().to_bytes(8)
    nodes = (_encode(*each) for each in enumerate(queries.execute(_NODES)))
    lengths = ((_HEAD.size, size) for (size,) in queries.execute(_LENGTHS))
    return Bucket(V2, chain([(_INDEX, index)], nodes), chain([(len(_INDEX), len(index))], lengths))


def _encode(position: int, row: tuple[bytes, bytes, bytes, int, int, int, int]) -> Entry:
    parent, name, value, *fields = row
    path = b"%b/%b" % (parent, name)
    return _HEAD.pack(position, len(path)), _FIELDS.pack(*fields) + path + value


def has_v2_keys(file: BoltFile) -> bool:
    """Return whether a backup's tree has a key or a directory. Raises BoltError."""
    return any(key != _INDEX for key, _ in file.entries(V2))


def load_v2(file: BoltFile, store: SqliteStore) -> None:
    """Import a backup's tree, if it has one, into a store that has none. Raises BoltError."""
    if V2 not in file.buckets:
        return
    rows, entries = tree_rows(store), file.entries(V2)
    key, value = next(entries, (b"", b""))
    index = int.from_bytes(value)
    if key != _INDEX or not 0 < index <= COUNTER_MAX:
        raise BoltError("snapshot file corrupted: the v2 index is missing or out of range")
    for entry in entries:
        rows.put(_decode(entry))
    rows.save(index, [])


def _decode(entry: Entry) -> Node:
    key, data = entry
    if len(key) == _HEAD.size:
        _, path_bytes = _HEAD.unpack(key)
        end = _FIELDS.size + path_bytes
        path = data[_FIELDS.size : end]
        if end <= len(data) and path.startswith(b"/"):
            is_dir, created, modified, expires = _FIELDS.unpack_from(data)
            return Node(path, is_dir, data[end:], created, modified, expires)
    raise BoltError("snapshot file corrupted: a v2 key can't be decoded")
