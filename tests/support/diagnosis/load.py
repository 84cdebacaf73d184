"""A healthy mixed load: updates, reads, lists, leases, short watches and compactions."""

from __future__ import annotations

import random
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Final

from tests.support.watch.streams import Watches
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Client

KEYS: Final = 500
CLIENTS_PER_MEMBER: Final = 2
PAUSE_SECONDS: Final = 0.005
KEPT_REVISIONS: Final = 5000
ALL: Final = {"key": b"/load/", "range_end": b"/load0"}


@contextmanager
def mixed_load(endpoints: Sequence[str]) -> Iterator[Counter[str]]:
    """Run the load. The counter has the operations that succeeded; one that fails raises."""
    done: Counter[str] = Counter()
    stop = threading.Event()

    def work(endpoint: str, seed: int) -> Counter[str]:
        chance, own = random.Random(seed), Counter()
        with Client(endpoint) as client:
            while not stop.wait(PAUSE_SECONDS):
                (operation,) = chance.choices(list(_WEIGHTS), list(_WEIGHTS.values()))
                operation(client, b"/load/%d" % chance.randrange(KEYS))
                own[operation.__name__] += 1
        return own

    clients = [*endpoints] * CLIENTS_PER_MEMBER
    with ThreadPoolExecutor(len(clients)) as threads:
        running = [threads.submit(work, endpoint, seed) for seed, endpoint in enumerate(clients)]
        try:
            yield done
        finally:
            stop.set()
        for future in running:
            done += future.result()


def put(client: Client, key: bytes) -> None:
    client.put(key, bytes(256))


def get(client: Client, key: bytes) -> None:
    client.get(key)


def update(client: Client, key: bytes) -> None:
    found = client.range(pb.RangeRequest(key=key)).kvs
    request = pb.TxnRequest()
    revision = found[0].mod_revision if found else 0
    request.compare.add(key=key, target=pb.Compare.MOD, mod_revision=revision)
    request.success.add(request_put=pb.PutRequest(key=key, value=bytes(4096)))
    client.call(request, pb.TxnResponse)


def list_all(client: Client, _: bytes) -> None:
    client.range(pb.RangeRequest(**ALL))


def lease(client: Client, key: bytes) -> None:
    granted = client.call(pb.LeaseGrantRequest(TTL=15), pb.LeaseGrantResponse)
    client.call(pb.PutRequest(key=key, lease=granted.ID), pb.PutResponse)


def watch(client: Client, key: bytes) -> None:
    revision = client.put(key, b"watched")
    with Watches(client.endpoint) as watches:
        stream = watches.stream()
        stream.create(**ALL, start_revision=max(1, revision - 200))
        stream.until(lambda sent: any(one.kv.mod_revision >= revision for one in sent.events))


def compact(client: Client, key: bytes) -> None:
    revision = client.put(key, b"") - KEPT_REVISIONS
    if revision > 0:  # another client may have compacted further meanwhile
        assert client.answer(pb.CompactionRequest(revision=revision)).code in ("OK", "OUT_OF_RANGE")


_WEIGHTS: Final = {get: 400, update: 300, put: 250, lease: 30, list_all: 15, watch: 5, compact: 0.2}
