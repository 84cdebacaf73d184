"""What etcd's rpc.proto promises about the single messages of each stream.

The differential tests join chunks and fragments, and so cannot see their shape. These tests also
run against the etcd 3.7 at $ETCD_3_7, which shows that they read the promises as etcd does.
"""

import hashlib
import os
from itertools import product

import grpc
import pytest

from tests.support.lease.leases import grant, keep_alives
from tests.support.watch.streams import Watches
from tests.support.ways.endpoints import WAYS, endpoint_of
from trouped.etcdpb import rpc_pb2 as pb
from trouped.net.grpc.rpcs import RPCS
from trouped.pytest_trouped.client import OPTIONS, Client
from trouped.pytest_trouped.member import Member
from trouped.storage.bolt.reader import BoltFile
from trouped.storage.bolt.records import KEY, decode_revision

pytestmark = pytest.mark.e2e
ETCD = os.environ.get("ETCD_3_7")
LONG = ("grpc", "grpc-tiny", "json", "proxy")
SERVERS = [
    pytest.param(way, id=str(way), marks=pytest.mark.long if str(way) in LONG else pytest.mark.slow)
    for way in WAYS
] + [
    pytest.param(
        None,
        id="etcd",
        marks=[pytest.mark.slow, pytest.mark.skipif(not ETCD, reason="ETCD_3_7 names no etcd 3.7")],
    )
]


@pytest.fixture(scope="module", params=SERVERS)
def way(request):
    return request.param


@pytest.fixture(scope="module")
def endpoint(way, tmp_path_factory):
    folder, flags = tmp_path_factory.mktemp("shapes"), ["--watch-progress-notify-interval=200ms"]
    if way is None:
        with Member(folder, ETCD, flags) as etcd:
            yield etcd.endpoint
    else:
        with endpoint_of(way, folder, flags) as found:
            yield found


@pytest.fixture
def client(endpoint):
    with Client(endpoint) as connected:
        yield connected


def responses(endpoint: str, method: str, request) -> list:
    rpc = RPCS[method]
    with grpc.insecure_channel(endpoint, options=OPTIONS) as channel:
        messages = channel.unary_stream(rpc.path.decode())(request.SerializeToString(), timeout=60)
        return [rpc.signature.response.FromString(message) for message in messages]


def put_all(client: Client, keys: list[bytes], value: bytes) -> int:
    puts = [{"request_put": {"key": key, "value": value}} for key in keys]
    return client.call(pb.TxnRequest(success=puts), pb.TxnResponse).header.revision


def test_the_chunk_with_the_last_keys_has_the_header_and_the_count(way, endpoint, client):
    if way and way.name in ("json", "websocket"):
        assert not RPCS["KV/RangeStream"].json  # as in etcd
        return
    for first in range(0, 1500, 100):
        put_all(client, [b"page/%04d" % (first + n) for n in range(100)], bytes(600))
    before = client.put(b"other", b"")
    client.call(pb.DeleteRangeRequest(key=b"page/0900", range_end=b"page0"), pb.DeleteRangeResponse)
    kinds = [
        {},
        {"keys_only": True},
        {"count_only": True},
        {"revision": before},
        {"key": b"page/1"},
    ]
    kinds += [{"sort_order": "ASCEND"}, {"sort_target": "MOD"}] if way else []  # etcd loses keys

    for kind, limit in product(kinds, (0, 1, 500, 900)):
        request = pb.RangeRequest(**{"key": b"page/", "range_end": b"page0"} | kind, limit=limit)
        whole = client.range(request)

        *early, last = (
            one.range_response for one in responses(endpoint, "KV/RangeStream", request)
        )

        assert all(chunk.kvs and chunk == pb.RangeResponse(kvs=chunk.kvs) for chunk in early)
        assert last.kvs or not whole.kvs, request
        assert [kv for chunk in (*early, last) for kv in chunk.kvs] == list(whole.kvs)
        assert (last.header.revision, last.more, last.count) == (
            before + 1,
            whole.more,
            whole.count,
        )


def test_only_the_last_fragment_of_a_revision_is_unmarked(endpoint, client):
    keys = [b"large/%d" % number for number in range(6)]
    for key in keys:
        client.put(key, bytes(900_000))
    with Watches(endpoint) as watches:
        stream = watches.stream()
        for watch_id, fragment in ((1, True), (2, False)):
            stream.watch(b"large/", b"large0", watch_id=watch_id, fragment=fragment, prev_kv=True)

        revision, received = put_all(client, keys, b"small"), []
        while sum(len(one.events) for one in received) < 2 * len(keys):
            received.append(stream.next())

    *early, last = fragments = [one for one in received if one.watch_id == 1]
    (whole,) = (one for one in received if one.watch_id == 2)
    assert {one.fragment for one in early} == {True}
    assert (last.fragment, whole.fragment) == (False, False)
    assert all(one.events and one.header.revision == revision for one in fragments)
    assert [event for one in fragments for event in one.events] == list(whole.events)


def test_a_watchers_responses_lie_between_created_and_canceled_and_follow_its_progress(
    endpoint, client
):
    start = client.put(b"busy", b"")
    with Watches(endpoint) as watches:
        stream, received = watches.stream(), []

        def receive_until(is_last) -> None:
            received.append(stream.next())
            while not is_last(received[-1]):
                received.append(stream.next())

        stream.create(b"busy", watch_id=7, start_revision=start, progress_notify=True)
        for _ in range(3):
            revision = max(client.put(b"busy", b"") for _ in range(5))
            receive_until(
                lambda one, r=revision: one.events and one.events[-1].kv.mod_revision == r
            )
            stream.ask_progress()
            receive_until(lambda one: one.watch_id == -1)
        receive_until(lambda one: one.watch_id == 7)  # a periodic notification
        stream.cancel(7)
        receive_until(lambda one: one.canceled)
        client.put(b"busy", b"")
        stream.create(b"busy", watch_id=8)
        assert stream.next().watch_id == 8

    created, *middle, canceled = received
    assert (created.created, created.watch_id, canceled.watch_id) == (True, 7, 7)
    assert not [*created.events, *canceled.events]
    delivered = start - 1
    for response in middle:
        assert not any((response.created, response.canceled, response.fragment))
        for event in response.events:
            delivered += 1
            assert (response.watch_id, event.kv.mod_revision) == (7, delivered)
        assert response.events or response.header.revision == delivered


def test_each_keep_alive_gets_one_response_with_its_lease(endpoint, client):
    ttls = {grant(client, ttl): ttl for ttl in (100, 200)} | {404: 0}
    leases = [*ttls] * 5
    with keep_alives(endpoint) as stream:
        for lease in leases:
            stream.send(lease)
        received = [stream.receive() for _ in leases]

    assert sorted((one.ID, one.TTL) for one in received) == sorted((n, ttls[n]) for n in leases)
    assert all(one.header.revision for one in received)


def test_a_snapshot_counts_its_bytes_down_and_names_its_revision(way, endpoint, client, tmp_path):
    revision = client.put(b"saved", bytes(600_000))

    *blobs, sha = received = responses(endpoint, "Maintenance/Snapshot", pb.SnapshotRequest())

    data = b"".join(one.blob for one in blobs)
    left = len(data)
    for one in blobs:
        left -= len(one.blob)
        assert (one.remaining_bytes, bool(one.blob), bool(one.version)) == (left, True, True)
    assert (sha.blob, sha.remaining_bytes) == (hashlib.sha256(data).digest(), 0)
    (tmp_path / "file").write_bytes(data + sha.blob)
    with BoltFile(tmp_path / "file") as file:
        *_, (newest, _) = file.entries(KEY)
        assert decode_revision(newest) == (revision, 0)
    assert received[0].header.revision == (revision if way else 0)  # etcd omits the header


def test_a_compacted_watcher_gets_one_response_and_no_event(endpoint, client):
    first, last = client.put(b"old", b""), client.put(b"old", b"")
    client.call(pb.CompactionRequest(revision=last), pb.CompactionResponse)
    with Watches(endpoint) as watches:
        stream = watches.stream()
        created, ended = stream.watch(b"old", watch_id=3, start_revision=first), stream.next()
        client.put(b"old", b"")
        stream.create(b"old", watch_id=4)

        assert stream.next().watch_id == 4
    assert (created.canceled, ended.canceled, ended.watch_id) == (False, True, 3)
    assert (ended.compact_revision, len(ended.events)) == (last, 0)
