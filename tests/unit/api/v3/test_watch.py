"""Watch streams: requests and their responses, with a real hub and a fake history."""

import weakref
from math import inf
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.actors.gateway_watch_bench import Bench
from tests.support.api.backend import CLUSTER_ID, MEMBER_ID, TERM, Backend
from tests.support.api.connections import ample_charge
from trouped.api.v3.watch import WatchService, WatchStream
from trouped.etcdpb import rpc_pb2 as pb
from trouped.etcdpb.auth_pb2 import Permission, Role, User
from trouped.kv.auth.state import ROLE_ROW, USER_ROW
from trouped.kv.errors import REQUEST_TOO_MANY_REQUESTS as TOO_MANY
from trouped.kv.errors import TIMEOUT, Code
from trouped.net.grpc.frames import MALFORMED_MESSAGE

PROGRESS_SECONDS = 60.0
FRAGMENT_BYTES = 2000


class StreamCall:
    """A call with a stream of responses; `full` leaves it no room."""

    def __init__(self, headers: dict[bytes, bytes]) -> None:
        self._headers = headers
        self.full = False
        self.size_max = inf  # for which the process has memory
        self.charge = ample_charge()
        self.capacity = 1 << 60  # bytes until it is full
        self.closed = False
        self.responses: list[pb.WatchResponse] = []
        self.status: tuple[int, str] | None = None
        self.identity: Any = None

    def header(self, name: bytes) -> bytes | None:
        return self._headers.get(name)

    def has_room(self, size: int = 0) -> bool:
        return not self.full and self.capacity > 0 and size < self.size_max

    def send(self, message: bytes) -> None:
        self.capacity -= len(message)
        self.responses.append(pb.WatchResponse.FromString(message))

    def send_framed(self, data: bytes, messages: int) -> None:
        for _ in range(messages):
            size = int.from_bytes(data[1:5], "big")
            self.send(data[5 : 5 + size])
            data = data[5 + size :]
        assert not data

    def finish(self, code: int = 0, text: str = "") -> None:
        self.closed = True
        self.status = (code, text)

    def fail(self, status: Any) -> None:
        self.finish(status.code, status.text)

    cut_off = fail


class Harness:
    """A WatchService with one open stream."""

    def __init__(self) -> None:
        self.bench = Bench(slice_rows=100)
        self.status = SimpleNamespace(leader=1)
        self.backend = Backend(status=self.status)
        self.service = WatchService(
            self.backend,
            self.bench.hub,
            max_request_bytes=FRAGMENT_BYTES - 512 * 1024,
            progress_seconds=PROGRESS_SECONDS,
            may_create=lambda: True,
            on_denied=lambda *_: None,
            on_lost=lambda *_: None,
        )
        self.bench.hub.after_read = self.service.after_read
        self.bench.hub.users_changed = self.backend.guard.refresh
        self.backend.guard.changed = self.service.recheck_permissions
        self.service.tick(0.0)
        self.call, self.stream = self.open()

    def open(self, **headers: str) -> tuple[StreamCall, WatchStream]:
        call: Any = StreamCall({k.encode(): v.encode() for k, v in headers.items()})
        return call, self.service.watch(call)

    def send(self, **union: Any) -> None:
        self.stream.on_message(pb.WatchRequest(**union).SerializeToString())

    def create(self, key: bytes = b"a", range_end: bytes = b"", **options: Any) -> pb.WatchResponse:
        create = pb.WatchCreateRequest(key=key, range_end=range_end, **options)
        self.send(create_request=create)
        return self.call.responses[-1]

    def cancel(self, watch_id: int) -> None:
        self.send(cancel_request=pb.WatchCancelRequest(watch_id=watch_id))

    def ask_progress(self) -> None:
        self.send(progress_request=pb.WatchProgressRequest())

    def write(self, **changes: bytes | None) -> list[pb.WatchResponse]:
        """Write keys, and return the responses that this caused."""
        before = len(self.call.responses)
        self.bench.write(**changes)
        return self.call.responses[before:]


@pytest.fixture
def harness() -> Harness:
    return Harness()


def test_a_create_is_answered_with_its_id_and_the_revision(harness: Harness) -> None:
    harness.bench.write(a=b"1")

    response = harness.create()

    header = pb.ResponseHeader(
        cluster_id=CLUSTER_ID, member_id=MEMBER_ID, revision=2, raft_term=TERM
    )
    assert response == pb.WatchResponse(header=header, created=True)


def test_events_come_with_id_and_header(harness: Harness) -> None:
    harness.create(watch_id=7)

    (response,) = harness.write(a=b"1")

    assert (response.watch_id, response.header.revision) == (7, 2)
    assert [event.kv.value for event in response.events] == [b"1"]
    assert (response.created, response.canceled, response.fragment) == (False, False, False)


def test_ids_count_up_and_skip_those_in_use(harness: Harness) -> None:
    ids = [
        harness.create(watch_id=1).watch_id,
        harness.create().watch_id,
        harness.create().watch_id,
        harness.create(watch_id=-5).watch_id,
        harness.create().watch_id,
    ]

    assert ids == [1, 0, 2, -5, 3]


def test_an_id_in_use_is_refused(harness: Harness) -> None:
    harness.create(watch_id=9)

    response = harness.create(watch_id=9)

    assert (response.watch_id, response.created, response.canceled) == (-1, True, True)
    assert response.cancel_reason == "mvcc: duplicate watch ID provided on the WatchStream"
    assert len(harness.bench.hub) == 1


def test_a_watcher_beyond_the_limit_is_refused_and_the_others_continue(harness: Harness) -> None:
    account = harness.call.charge.share.account
    account.capacity = 1_000_000
    account.kept = 780_000  # by other clients

    reasons = [harness.create(b"a", b"b" * 10_000).cancel_reason for _ in range(3)]

    assert reasons == ["", "", TOO_MANY.text]
    assert [response.watch_id for response in harness.write(a=b"1")] == [0, 1]
    harness.cancel(0)
    assert not harness.create(b"a", b"b" * 10_000).canceled
    harness.stream.on_cancel()
    assert (account.kept, account.requests) == (780_000, 0)


def test_a_range_that_ends_before_it_begins_is_refused(harness: Harness) -> None:
    response = harness.create(b"b", b"a")

    assert (response.watch_id, response.created, response.canceled) == (-1, True, True)
    assert response.cancel_reason == "mvcc: watcher range is empty"


def test_a_negative_revision_is_refused(harness: Harness) -> None:
    response = harness.create(start_revision=-3)

    assert (response.watch_id, response.created, response.canceled) == (-1, True, True)
    assert response.cancel_reason == "etcdserver: mvcc: required revision has been compacted"


def test_a_cancel_is_answered_and_events_end(harness: Harness) -> None:
    harness.create(watch_id=4)

    harness.cancel(4)

    answer = harness.call.responses[-1]
    assert (answer.watch_id, answer.canceled, answer.cancel_reason) == (4, True, "")
    assert harness.write(a=b"1") == []


@pytest.mark.thorough
def test_cancels_of_unknown_ids_and_empty_requests_are_ignored(harness: Harness) -> None:
    for number in range(100_000):
        harness.cancel(number)
    harness.send()

    assert harness.call.responses == []
    assert not harness.call.closed


def test_a_compacted_watcher_keeps_its_id_until_it_is_cancelled(harness: Harness) -> None:
    for _ in range(5):
        harness.bench.write(a=b"1")
    harness.bench.history.compact(4)
    harness.create(start_revision=2, watch_id=3)
    harness.bench.loop.run()

    received = harness.call.responses[-1]
    again = harness.create(watch_id=3)
    harness.cancel(3)

    assert (received.watch_id, received.canceled, received.compact_revision) == (3, True, 4)
    assert (received.header.revision, received.cancel_reason) == (0, "")
    assert again.cancel_reason.startswith("mvcc: duplicate")
    assert (harness.call.responses[-1].watch_id, harness.call.responses[-1].canceled) == (3, True)
    assert not harness.create(watch_id=3).canceled


def test_a_large_response_is_fragmented_on_request(harness: Harness) -> None:
    harness.create(b"k", b"l", fragment=True, watch_id=1)
    harness.create(b"k", b"l", watch_id=2)

    responses = harness.write(**{f"k{number}": b"x" * 500 for number in range(8)})

    fragments = [response for response in responses if response.watch_id == 1]
    whole = [response for response in responses if response.watch_id == 2]
    assert [response.fragment for response in fragments] == [True] * (len(fragments) - 1) + [False]
    assert all(response.ByteSize() < FRAGMENT_BYTES for response in fragments)
    assert len(fragments) > 1
    assert [len(response.events) for response in whole] == [8]
    assert [event for response in fragments for event in response.events] == list(whole[0].events)


def test_a_client_that_does_not_read_is_sent_no_more_and_loses_nothing(harness: Harness) -> None:
    harness.create(watch_id=1)
    harness.call.full = True
    nothing = [harness.write(a=b"%d" % number) for number in range(5)]

    harness.call.full = False
    harness.stream.on_drain()
    harness.bench.loop.run()

    values = [event.kv.value for response in harness.call.responses for event in response.events]
    assert nothing == [[]] * 5
    assert values == [b"0", b"1", b"2", b"3", b"4"]


def test_a_large_event_waits_for_memory_although_it_follows_a_small_one(harness: Harness) -> None:
    small, large = (harness.create(key).watch_id for key in (b"a", b"b"))
    harness.call.size_max = 1000

    sent = harness.write(a=b"1", b=bytes(100_000))

    assert [response.watch_id for response in sent] == [small]
    harness.call.size_max = inf
    harness.stream.on_drain()
    assert [response.watch_id for response in harness.write(c=b"1")] == [large]


def test_one_delivery_queues_a_bounded_amount_per_stream(harness: Harness) -> None:
    for _ in range(100):
        harness.create()
    harness.call.capacity = 1000

    first = harness.write(a=b"x" * 10_000)
    harness.call.capacity = 1 << 60
    harness.stream.on_drain()
    harness.bench.loop.run()

    assert sum(response.ByteSize() for response in first) < 1000 + 64 * 1024 + 11_000
    assert sum(1 for response in harness.call.responses if response.events) == 100


def test_stream_progress_is_sent_when_all_watchers_are_synced(harness: Harness) -> None:
    harness.create()
    harness.create(b"z")
    harness.bench.history.write(z=b"1")

    harness.ask_progress()
    harness.bench.loop.turn()

    events, progress = harness.call.responses[-2:]
    assert len(events.events) == 1
    assert (progress.watch_id, progress.header.revision, len(progress.events)) == (-1, 2, 0)


def test_progress_waits_for_a_watcher_that_is_behind(harness: Harness) -> None:
    for _ in range(3):
        harness.bench.write(a=b"1")
    harness.create(start_revision=2)

    harness.ask_progress()
    before = harness.call.responses[-1].created
    harness.bench.loop.run()

    assert before
    assert len(harness.call.responses[-2].events) == 3
    assert (harness.call.responses[-1].watch_id, harness.call.responses[-1].header.revision) == (
        -1,
        4,
    )


def test_progress_requests_in_one_iteration_share_a_response(harness: Harness) -> None:
    harness.create()
    for _ in range(1000):
        harness.ask_progress()
    harness.bench.loop.run()
    first = len(harness.call.responses)
    harness.ask_progress()

    harness.bench.loop.run()

    assert (first, len(harness.call.responses)) == (2, 3)
    assert [response.watch_id for response in harness.call.responses[1:]] == [-1, -1]


def test_there_is_no_progress_without_watchers_or_before_their_start(harness: Harness) -> None:
    harness.ask_progress()
    harness.create(start_revision=50)
    harness.ask_progress()
    harness.bench.loop.run()

    assert [response.created for response in harness.call.responses] == [True]
    assert not harness.service.waiting


def test_idle_watchers_with_progress_notify_get_notifications(harness: Harness) -> None:
    harness.create(watch_id=1, progress_notify=True)
    harness.create(watch_id=2)
    harness.service.tick(PROGRESS_SECONDS * 0.9)
    early = len(harness.call.responses)

    harness.service.tick(PROGRESS_SECONDS * 1.2)

    received = harness.call.responses[-1]
    assert early == 2
    assert (received.watch_id, received.header.revision, len(received.events)) == (1, 1, 0)
    assert len(harness.call.responses) == 3


def test_a_tick_notifies_once_even_if_the_interval_is_lost_in_rounding(harness: Harness) -> None:
    harness.create(watch_id=1, progress_notify=True)

    harness.service.tick(PROGRESS_SECONDS * 1e20)

    assert len(harness.call.responses) == 2


def test_a_watcher_that_had_events_skips_one_notification(harness: Harness) -> None:
    harness.create(watch_id=1, progress_notify=True)
    harness.write(a=b"1")

    harness.service.tick(PROGRESS_SECONDS * 1.2)
    first = len(harness.call.responses)
    harness.service.tick(PROGRESS_SECONDS * 2.5)

    assert first == 2
    assert (len(harness.call.responses), harness.call.responses[-1].header.revision) == (3, 2)


def test_a_half_close_keeps_the_watchers_and_a_cancel_removes_them(harness: Harness) -> None:
    harness.create()
    harness.stream.on_half_close()
    received = harness.write(a=b"1")

    harness.stream.on_cancel()

    assert len(received) == 1
    assert len(harness.bench.hub) == 0
    assert harness.stream not in harness.service.streams


def test_a_malformed_request_ends_the_stream(harness: Harness) -> None:
    harness.stream.on_message(b"\xff\xff")

    assert harness.call.status == (13, MALFORMED_MESSAGE)
    assert len(harness.bench.hub) == 0


def test_the_progress_timer_does_not_keep_an_ended_stream_alive(harness: Harness) -> None:
    harness.create(watch_id=1, progress_notify=True)
    stream = weakref.ref(harness.stream)

    harness.stream.on_cancel()
    del harness.stream

    assert stream() is None


# --- users ------------------------------------------------------------------------------------


def let_read(harness: Harness, revision: int, key: bytes | None, *, enabled: bool = True) -> None:
    """Define one user, anna, who may read `key`, or nothing if it is None."""
    role = Role(name=b"r", keyPermission=[Permission(key=key)] if key else [])
    harness.bench.history.users = {
        USER_ROW + "anna": User(name=b"anna", roles=["r"]).SerializeToString(),
        ROLE_ROW + "r": role.SerializeToString(),
    }
    harness.bench.history.stored_auth = 2 * revision + enabled


def use_annas_token(harness: Harness) -> None:
    """Make the stream carry a valid token of anna's."""
    guard = harness.backend.guard
    guard.tokens = SimpleNamespace(find=lambda token, *_: (token, None, inf))  # type: ignore[assignment]
    harness.call.identity = guard.identify({b"token": b"anna"})


def test_a_watch_needs_the_permission_to_read(harness: Harness) -> None:
    let_read(harness, 5, b"a")
    anonymous = harness.create(b"a")
    use_annas_token(harness)

    harness.create(b"a")
    harness.create(b"b")
    harness.ask_progress()
    assert len(harness.call.responses) == 1  # the token has not been looked up yet
    harness.backend.serve()

    received = [
        (each.created, each.canceled, each.cancel_reason) for each in harness.call.responses
    ]
    refused = "rpc error: code = {} desc = etcdserver: {}"
    assert anonymous.cancel_reason == refused.format("InvalidArgument", "user name is empty")
    assert received[1:3] == [
        (True, False, ""),
        (True, True, refused.format("PermissionDenied", "permission denied")),
    ]


def test_a_watch_gets_no_events_written_after_its_permission_is_revoked(
    harness: Harness,
) -> None:
    let_read(harness, 5, b"a")
    harness.create(b"a")  # anonymous; makes the gateway load the auth state
    use_annas_token(harness)
    harness.create(b"a")
    harness.backend.serve()
    let_read(harness, 6, None)

    (response,) = harness.write(a=b"secret")

    assert (response.canceled, len(response.events)) == (True, 0)
    assert response.cancel_reason.endswith("permission denied")


def start_token_lookup(harness: Harness) -> list[Any]:
    """Give anna a watcher, change the users, and send a create that waits for a token lookup.

    Returns the list that collects the backend's deferred callbacks.
    """
    let_read(harness, 5, b"a")
    harness.create(b"a")  # anonymous; makes the gateway load the auth state
    use_annas_token(harness)
    harness.create(b"a")
    harness.backend.serve()
    harness.backend.reads.clear()
    let_read(harness, 6, b"a")
    later: list[Any] = []
    harness.backend.soon = later.append  # type: ignore[method-assign]
    harness.create(b"a")
    return later


def test_a_failed_token_lookup_rejects_the_create_but_keeps_other_watchers(
    harness: Harness,
) -> None:
    later = start_token_lookup(harness)
    ((asker, _, _),) = harness.backend.reads

    asker.fail(TIMEOUT)
    later.pop()()

    assert (len(harness.bench.hub), harness.call.status) == (1, None)
    assert harness.call.responses[-1].cancel_reason.endswith(TIMEOUT.text)


def test_a_client_that_disconnects_during_the_token_lookup_gets_no_watcher(
    harness: Harness,
) -> None:
    later = start_token_lookup(harness)
    harness.backend.serve()

    harness.call.closed = True
    harness.stream.on_cancel()
    later.pop()()

    assert len(harness.bench.hub) == 0


def test_requests_held_for_the_token_lookup_are_bounded(harness: Harness) -> None:
    start_token_lookup(harness)
    harness.call.charge.share.account.capacity = 10_000

    for _ in range(5):
        harness.create(b"k" * 1000)

    assert harness.call.status == (TOO_MANY.code, TOO_MANY.text)


def test_each_create_waits_for_its_own_catch_up_and_requests_stay_in_order(
    harness: Harness,
) -> None:
    harness.backend.lags = True
    for _ in range(3):
        harness.send(create_request=pb.WatchCreateRequest(key=b"a"))
    harness.send(cancel_request=pb.WatchCancelRequest(watch_id=0))
    first, second, third = harness.backend.later_calls
    assert not harness.call.responses

    first()
    third()
    assert len(harness.call.responses) == 1

    second()
    seen = [(each.watch_id, each.canceled) for each in harness.call.responses]
    assert seen == [(0, False), (1, False), (2, False), (0, True)]


def test_a_failed_catch_up_ends_the_stream_with_unavailable(harness: Harness) -> None:
    harness.create(b"old")
    harness.backend.lags = True
    harness.send(create_request=pb.WatchCreateRequest(key=b"new"))

    harness.backend.later_calls.pop()(TOO_MANY)

    assert harness.call.status == (Code.UNAVAILABLE, TOO_MANY.text)
    assert len(harness.call.responses) == 1


def test_a_create_waits_for_the_catch_up_although_its_token_is_looked_up(harness: Harness) -> None:
    let_read(harness, 5, b"a")
    use_annas_token(harness)
    harness.backend.lags = True
    harness.send(create_request=pb.WatchCreateRequest(key=b"a"))

    assert len(harness.backend.reads) == 1
    harness.backend.serve()
    assert not harness.call.responses

    harness.backend.later_calls.pop()()
    assert len(harness.bench.hub) == 1


def test_an_anonymous_watch_ends_when_auth_is_enabled(harness: Harness) -> None:
    let_read(harness, 5, b"a", enabled=False)
    harness.create(b"a")
    let_read(harness, 5, b"a")

    (response,) = harness.write(a=b"1")

    assert response.cancel_reason.endswith("user name is empty")
