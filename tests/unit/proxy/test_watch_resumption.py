"""Where the proxy resumes a watcher that it has paused because its client did not read."""

from __future__ import annotations

import pytest

from trouped.etcdpb.rpc_pb2 import WatchRequest, WatchResponse
from trouped.proxy.grpc.watch_upstream import Source
from trouped.proxy.grpc.watches import ClientStream


class Stream:
    """One end of a Watch stream, and the connection that opens it."""

    def __init__(self):
        self.writable = True
        self.sent = []

    def send(self, message):
        self.sent.append(message)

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

    client.writable = False
    source.on_message(response.SerializeToString())
    stream.on_drain()

    assert len(client.sent) == 1
    assert WatchRequest.FromString(member.sent[-1]).create_request.start_revision == resumed_at
