"""Writes a bbolt file (etcd's backup format) from sorted keys, in one pass with little memory.

Leaf pages are written as they fill up. Only each leaf's first key and page number stay in memory,
to build the branch pages from. The file's first three pages (two meta pages and the root bucket)
are written last, because they hold the page count and the location of each bucket, which are known
only at the end.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from itertools import chain
from struct import pack
from typing import BinaryIO, Final

from trouped.storage.bolt.pages import (
    BRANCH,
    BRANCH_PAGE,
    BUCKET,
    CHECKSUM,
    HEADER,
    IS_BUCKET,
    LEAF,
    LEAF_PAGE,
    MAGIC,
    META,
    META_PAGE,
    NO_FREELIST,
    VERSION,
    fnv,
)

PAGE_BYTES: Final = 4096
ROOT_PAGE: Final = 2
TRANSACTION: Final = 2
PADDING_MAX: Final = 1 / 16
"""A leaf overflows into further pages until its padding is at most this share of its content."""
_READ_BYTES: Final = 1 << 20

Entry = tuple[bytes, bytes]
Child = tuple[bytes, int]
"""The first key of a page, and the page's number."""


def write(file: BinaryIO, buckets: Iterable[tuple[bytes, Iterable[Entry]]]) -> None:
    """Write buckets (name, entries) and then their SHA-256 to an empty, readable file.

    Bucket names must ascend, and so must the keys within each bucket. The file is not synced or
    flushed.
    """
    pages = _Pages(file)
    roots = [(name, BUCKET.pack(pages.write_bucket(entries), 0)) for name, entries in buckets]
    root = _leaf(ROOT_PAGE, roots, IS_BUCKET)
    assert len(root) == PAGE_BYTES, "too many buckets for one page"
    file.seek(0)
    for number in (0, 1):
        file.write(_meta(number, TRANSACTION - number, pages.next))
    file.write(root)
    file.seek(0)
    digest = hashlib.sha256()
    while data := file.read(_READ_BYTES):
        digest.update(data)
    file.write(digest.digest())


class _Pages:
    """Appends pages to a bbolt file. `next` is the number of the first unused page."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.next = ROOT_PAGE + 1
        file.seek(self.next * PAGE_BYTES)

    def write_bucket(self, entries: Iterable[Entry]) -> int:
        """Write a bucket's tree; return the number of its root page."""
        children = [
            (rows[0][0] if rows else b"", self._append(_leaf(self.next, rows)))
            for rows in _leaves(entries)
        ]
        while len(children) > 1:
            children = [
                (group[0][0], self._append(_branch(self.next, group)))
                for group in _branches(children)
            ]
        return children[0][1]

    def _append(self, page: bytes) -> int:
        number = self.next
        self._file.write(page)
        self.next += len(page) // PAGE_BYTES
        return number


def _leaves(entries: Iterable[Entry]) -> Iterator[list[Entry]]:
    """Split a bucket's entries into leaves; an empty bucket has one empty leaf.

    Large entries share a leaf, as in etcd's files. One leaf for each would double the size of a
    backup of 4 KB values.
    """
    rows: list[Entry] = []
    size = HEADER.size
    for entry in entries:
        more = LEAF.size + len(entry[0]) + len(entry[1])
        padding = -size % PAGE_BYTES
        if more > padding and padding <= PADDING_MAX * size:
            yield rows
            rows, size = [], HEADER.size
        rows.append(entry)
        size += more
    yield rows


def _branches(children: list[Child]) -> list[list[Child]]:
    """Group the children of one tree level into branch pages.

    Every page gets at least two children, because etcd crashes on a branch page with only one.
    """
    groups: list[list[Child]] = [[]]
    size = HEADER.size
    for child in children:
        more = BRANCH.size + len(child[0])
        if size + more > PAGE_BYTES and len(groups[-1]) > 1:
            groups.append([])
            size = HEADER.size
        groups[-1].append(child)
        size += more
    if len(groups[-1]) == 1:
        before = groups[-2]
        if len(before) > 2:
            groups[-1].insert(0, before.pop())
        else:
            before += groups.pop()
    return groups


def _leaf(number: int, rows: list[Entry], flags: int = 0) -> bytes:
    elements: list[int] = []
    distance = LEAF.size * len(rows)
    for key, value in rows:
        elements += (flags, distance, len(key), len(value))
        distance += len(key) + len(value) - LEAF.size
    data = [pack(f"<{len(elements)}I", *elements), *chain.from_iterable(rows)]
    return _page(number, LEAF_PAGE, len(rows), data)


def _branch(number: int, children: list[Child]) -> bytes:
    elements: list[bytes] = []
    distance = BRANCH.size * len(children)
    for key, page in children:
        elements.append(BRANCH.pack(distance, len(key), page))
        distance += len(key) - BRANCH.size
    return _page(number, BRANCH_PAGE, len(children), elements + [key for key, _ in children])


def _meta(number: int, transaction: int, pages: int) -> bytes:
    fields = META.pack(MAGIC, VERSION, PAGE_BYTES, 0, ROOT_PAGE, 0, NO_FREELIST, pages, transaction)
    return _page(number, META_PAGE, 0, [fields, CHECKSUM.pack(fnv(fields))])


def _page(number: int, kind: int, count: int, content: list[bytes]) -> bytes:
    size = HEADER.size + sum(map(len, content))
    header = HEADER.pack(number, kind, count, (size - 1) // PAGE_BYTES)
    return b"".join([header, *content, bytes(-size % PAGE_BYTES)])
