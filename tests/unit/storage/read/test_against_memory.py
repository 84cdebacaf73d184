"""Scans give the same bytes as the memory store, whatever is written between their steps."""

from collections.abc import Iterator
from copy import copy
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.kv import memory
from tests.support.kv.driver import MemoryDriver
from tests.support.seeds import tiered
from tests.support.storage.database_driver import filled
from trouped.etcdpb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from trouped.kv import encoding
from trouped.kv.errors import COMPACTED, EtcdError
from trouped.kv.range import range_response
from trouped.storage.db import row_search
from trouped.storage.maintenance.compaction import prune_slice
from trouped.storage.read import piece_cache, range_counts, range_pieces, scan, windows

pytestmark = pytest.mark.thorough

KEYS = sorted(bytes((first, second)) for first in b"ab\xff" for second in range(0, 256, 13))
FILTERS = [f"{end}_{kind}_revision" for end in ("min", "max") for kind in ("create", "mod")]
LEASES = (7, -(1 << 62))


def shrink_limits(random: Random, monkeypatch: pytest.MonkeyPatch) -> None:
    """Scale every size down, so that sixty keys reach all the boundaries."""
    for module, name, choices in (
        (scan, "STEP_SECONDS", (0.0,)),
        (scan, "SECONDS_MAX", (0.0, 0.0, 60.0)),
        (scan, "SHARE_SECONDS", (0.0,)),
        (scan, "RESTARTS_MAX", (10_000,)),
        (windows, "WINDOW_KEYS", (2, 5, 16)),
        (windows, "BATCH_BYTES", (40, 400, 4000)),
        (row_search, "ROWS_MAX", (1, 4, 64)),
        (row_search, "FIRST_ROWS", (1, 8)),
        (row_search, "PROBE_ROWS", (1, 4)),
        (range_counts, "BLOCK_KEYS", (2, 5)),
        (range_counts, "GROWTH_MAX", (2,)),
        (range_counts, "HISTORY_ROWS", (1, 5)),
        (range_counts, "HISTORY_ROW_COST", (1,)),
        (range_counts, "TABLES_MAX", (2, 8)),
        (range_counts, "TABLE_BYTES_MAX", (1000, 1 << 20)),
        (range_pieces, "RUN_KEYS", (3, 20)),
        (range_pieces, "MERGE_KEYS", (3,)),
        (piece_cache, "KEYS_MIN", (1,)),
        (piece_cache, "BYTES_MIN", (1000, 8000)),
        (piece_cache, "BYTES_MAX", (8000, 1 << 20)),
        (encoding, "NUMBERS_KEPT", (4, 1000)),
    ):
        monkeypatch.setattr(module, name, random.choice(choices))


class Stores:
    """A database and a memory store that get the same writes. Only the database is compacted."""

    def __init__(self, random: Random, folder: Path) -> None:
        self.random = random
        self.database, self.memory = filled(folder), MemoryDriver()
        self.apply(*(LeaseGrantRequest(ID=lease, TTL=60) for lease in LEASES))
        self.apply(*(self.put(key) for key in KEYS))

    def apply(self, *requests: Any) -> None:
        assert self.database.propose(*requests) == self.memory.propose(*requests)

    def put(self, key: bytes) -> PutRequest:
        value = self.random.randbytes(self.random.choice((0, 1, 2, 130)))
        return PutRequest(key=key, value=value, lease=self.random.choice((0, 0, *LEASES)))

    def write(self) -> None:
        random, machine = self.random, self.database.machine
        kind = random.choices(("put", "hot", "txn", "delete", "compact"), (8, 1, 2, 5, 1))[0]
        if kind == "put":
            self.apply(self.put(random.choice(KEYS)))
        elif kind == "hot":
            self.apply(*[self.put(random.choice(KEYS))] * random.randint(5, 45))
        elif kind == "txn":
            puts = [RequestOp(request_put=self.put(key)) for key in random.sample(KEYS, 9)]
            self.apply(TxnRequest(success=puts))
        elif kind == "delete":
            first = random.randrange(len(KEYS) - 8)
            end = KEYS[first + random.choice((1, 1, 1, 8))]
            self.apply(DeleteRangeRequest(key=KEYS[first], range_end=end))
        else:
            self.database.propose(CompactionRequest(revision=self.revision()))
        if machine.compact_revision > 0:
            prune_slice(self.database.store, random.choice((1, 20, 500)))

    def revision(self) -> int:
        machine = self.database.machine
        oldest = max(machine.compact_revision, 1, machine.revision - self.random.choice((5, 500)))
        return self.random.randint(oldest, machine.revision)

    def range(self) -> RangeRequest:
        random = self.random
        key = random.choice((b"\0", b"a", b"b", random.choice(KEYS)))
        end = random.choice((b"\0", b"\0", b"c", random.choice(KEYS), b""))
        request: Any = RangeRequest(key=key, range_end=end)
        request.revision = random.choice((0, self.revision()))
        request.limit = random.choice((0, 0, 1, 1, 2, 7, 30, (1 << 63) - 1))
        request.keys_only = random.random() < 0.3
        request.count_only = random.random() < 0.2
        if random.random() < 0.4:
            request.sort_order, request.sort_target = random.randint(0, 2), random.randint(0, 4)
        for name in FILTERS:
            if random.random() < 0.06:
                setattr(request, name, random.choice((-1, self.revision(), self.revision())))
        done: RangeRequest = request
        return done

    def expected(self, request: RangeRequest, newest: int) -> RangeResponse:
        pinned = RangeRequest()
        pinned.CopyFrom(request)
        pinned.revision = request.revision or newest
        return range_response(self.memory.store, pinned, self.memory.machine.revision, -1)

    def check_read(self) -> Iterator[None]:
        """Run a Range or a txn of two, yielding between its steps, and check the response."""
        requests = [self.range() for _ in range(self.random.choice((1, 1, 2)))]
        txn = TxnRequest(success=[RequestOp(request_range=request) for request in requests])
        reader = self.database.reader
        read = reader.scan(requests[0]) if len(requests) == 1 else reader.scan_txn(txn)
        try:
            with reader.view() as view:
                done = self.random.random() < 0.5 and view.begin_scan(read, deadline=0.0)
            while not done:
                yield
                done = read.step()
        except EtcdError as error:
            read.close()
            compact = self.database.machine.compact_revision
            if error.status == COMPACTED and any(0 < each.revision < compact for each in requests):
                return
            raise
        expected = [self.expected(request, read.revision) for request in requests]
        whole: Any = expected[0]
        if len(requests) > 1:
            whole = TxnResponse(succeeded=True)
            for response in expected:
                response.header.revision = read.revision
                whole.responses.add().response_range.CopyFrom(response)
        body = b"".join(read.body())
        assert type(whole).FromString(body) == whole, requests
        assert body == whole.SerializeToString()


@pytest.mark.parametrize(
    "seed",
    tiered(5, 10, 40),
)
def test_concurrent_scans_agree_with_the_memory_store(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    random = Random(seed)
    shrink_limits(random, monkeypatch)
    # The memory store copies all its data for each transaction, but nothing is rolled back here.
    monkeypatch.setattr(memory, "copy", SimpleNamespace(copy=copy, deepcopy=copy))
    stores = Stores(random, tmp_path)
    write_chance = random.choice((0.01, 0.05, 0.2))
    reads = [stores.check_read() for _ in range(random.choice((1, 3, 6)))]

    for _ in range(3000):
        if random.random() < write_chance:
            stores.write()
        if random.random() < 0.01:
            stores.database.reader.pieces.age()
        turn = random.randrange(len(reads))
        if next(reads[turn], "done"):
            reads[turn] = stores.check_read()

    assert stores.database.reader.pieces.size <= piece_cache.BYTES_MAX
    stores.database.close()
