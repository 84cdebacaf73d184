"""The proxy's watchers when their client does not read, or memory is short."""

import pytest

from tests.support.api.backend import Caller
from trouped.etcdpb.rpc_pb2 import WatchRequest, WatchResponse
from trouped.proxy.grpc.watch_upstream import Source
from trouped.proxy.grpc.watches import ClientStream


class Stream(Caller):
    """One end of a Watch stream, and the connection that opens it."""

    def connected(self, ready):
        ready(self)

    def call(self, *_):
        return self


@pytest.mark.parametrize(
    ("start", "events", "resumed_at"),
    [(0, [99, 100], 99), (0, [], 101), (200, [], 200)],
    ids=["events", "progress", "future"],
)
def test_a_paused_watcher_needs_no_revision_before_its_first_unsent_event(
    start, events, resumed_at
):
    member, client = Stream(), Stream()
    source = Source(member, (), None, lambda: None)
    stream = ClientStream(client, source, None, 1 << 20)
    create = {"key": b"quiet", "start_revision": start, "progress_notify": True}
    stream.on_message(WatchRequest(create_request=create).SerializeToString())
    source.on_message(WatchResponse(header={"revision": 5}, created=True).SerializeToString())
    changes = [{"kv": {"key": b"quiet", "mod_revision": revision}} for revision in events]
    response = WatchResponse(header={"revision": 100}, watch_id=1, events=changes)

    client.reads = False
    source.on_message(response.SerializeToString())
    stream.on_drain()

    assert len(client.outcomes) == 1
    assert WatchRequest.FromString(member.outcomes[-1]).create_request.start_revision == resumed_at


def test_a_watcher_beyond_the_limit_is_refused_in_order_and_the_others_continue():
    member, client = Stream(), Stream()
    account = client.charge.share.account
    account.capacity = 20_000
    source = Source(member, (), None, lambda: None)
    stream = ClientStream(client, source, None, 1 << 20)

    for key in (b"a", b"k" * 10_000, b"b"):
        stream.on_message(WatchRequest(create_request={"key": key}).SerializeToString())
    event = {"kv": {"key": b"a", "mod_revision": 6}}
    for response in ({"created": True}, {"created": True, "watch_id": 2}, {"events": [event]}):
        fields = {"header": {"revision": 5}, "watch_id": 1} | response
        source.on_message(WatchResponse(**fields).SerializeToString())

    sent = map(WatchResponse.FromString, client.outcomes)
    assert [(one.watch_id, one.cancel_reason, len(one.events)) for one in sent] == [
        *((0, "", 0), (-1, "etcdserver: too many requests", 0), (1, "", 0), (0, "", 1))
    ]
    for watch_id in (0, 1):
        stream.on_message(WatchRequest(cancel_request={"watch_id": watch_id}).SerializeToString())
    assert (account.kept, account.requests) == (0, 0)


def test_a_client_that_has_left_pays_for_its_request_until_the_member_answers():
    member, client, key = Stream(), Stream(), b"k" * 10_000
    account = client.charge.share.account
    source = Source(member, (), None, lambda: None)
    ClientStream(Stream(), source, None, 1 << 20)  # keeps the member's stream open
    stream = ClientStream(client, source, None, 1 << 20)
    stream.on_message(WatchRequest(create_request={"key": key}).SerializeToString())

    stream.on_cancel()
    del stream, client

    assert account.kept > len(key)
    source.on_message(WatchResponse(header={"revision": 5}, created=True).SerializeToString())
    assert account.kept == 0


def test_a_new_watcher_does_not_share_a_start_that_was_requested_before_it():
    member, first, second = Stream(), Stream(), Stream()
    source = Source(member, (), None, lambda: None)
    for client in (first, second):
        create = WatchRequest(create_request={"key": b"lock"})
        ClientStream(client, source, None, 1 << 20).on_message(create.SerializeToString())

    release = {"type": "DELETE", "kv": {"key": b"lock", "mod_revision": 6}}
    for response in (
        WatchResponse(header={"revision": 5}, watch_id=1, created=True),
        WatchResponse(header={"revision": 6}, watch_id=1, events=[release]),
        WatchResponse(header={"revision": 7}, watch_id=2, created=True),
    ):
        source.on_message(response.SerializeToString())

    assert [WatchResponse.FromString(one).header.revision for one in second.outcomes] == [7]
    assert len(source.feeds) == 1
