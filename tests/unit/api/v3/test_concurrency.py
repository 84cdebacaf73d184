"""Recipes step by step: how they handle a disconnect, a failed step and a compaction."""

import weakref
from typing import Any

import pytest

from tests.support.actors.gateway_watch_bench import Bench
from tests.support.api import backend
from trouped.api.auth.authenticator import Authenticator, Identity
from trouped.api.auth.tokens import SimpleTokens
from trouped.api.header import HeaderWriter
from trouped.api.v3.concurrency import (
    CallEndedError,
    Recipe,
    RecipeRunner,
    Wait,
    Write,
)
from trouped.api.v3.election import ElectionService
from trouped.api.v3.lock import LockService
from trouped.base.key_names import prefix_end
from trouped.etcdpb import election_pb2 as epb
from trouped.etcdpb import lock_pb2 as lpb
from trouped.etcdpb import rpc_pb2 as pb
from trouped.etcdpb.auth_pb2 import Permission, Role, User
from trouped.etcdpb.kv_pb2 import KeyValue
from trouped.kv.auth.state import ROLE_ROW, USER_ROW
from trouped.kv.batch import Op
from trouped.kv.errors import LEASE_NOT_FOUND, PERMISSION_DENIED, EtcdError, Status

QUEUED = pb.TxnResponse(succeeded=True)


class Caller(backend.Caller):
    """A fake call. `leave` simulates the client disconnecting."""

    def leave(self) -> None:
        self.closed = True
        assert self.on_close is not None
        self.on_close()


class FakeBackend:
    """A fake backend that holds each request until the test answers it."""

    def __init__(self) -> None:
        self.header = HeaderWriter(1, 2)
        self.writes: list[tuple[int, bytes, Any]] = []
        self.reads: list[tuple[Any, pb.RangeRequest]] = []
        self.serializable: list[bool] = []
        self.refuse: Status | None = None
        self.bench = Bench()
        self.guard = Authenticator(SimpleTokens(300), by_certificate=False)
        self.bench.hub.users_changed = self.guard.refresh
        self.caller = Caller()

    def propose(self, op: int, request: bytes, answer: Any) -> None:
        if self.refuse is not None:
            answer.fail(self.refuse)
        self.writes.append((op, request, answer))

    def scan(self, call: Any, request: Any, *, serializable: bool, stream: bool) -> None:
        self.reads.append((call, request))
        self.serializable.append(serializable)

    def run_recipe(self, recipe: Recipe) -> None:
        parts: tuple[Any, Any, Any] = (self, self.bench.hub, self.caller)
        RecipeRunner(*parts, recipe)

    def answer_read(self, revision: int, *kvs: KeyValue, more: bool = False) -> pb.RangeRequest:
        call, request = self.reads.pop(0)
        response = pb.RangeResponse(header=pb.ResponseHeader(revision=revision), kvs=kvs, more=more)
        call.reply(response.SerializeToString())
        return request

    def answer_write(self, revision: int, response: Any = None) -> tuple[int, bytes]:
        op, request, answer = self.writes.pop(0)
        answer.answered(revision, response.SerializeToString() if response else b"")
        return op, request


@pytest.fixture
def fake() -> FakeBackend:
    return FakeBackend()


def lock(fake: FakeBackend, lease: int = 7) -> None:
    """Ask for the lock `l`."""
    hub: Any = fake.bench.hub
    backend: Any = fake
    call: Any = fake.caller
    LockService(backend, hub).lock(
        call, lpb.LockRequest(name=b"l", lease=lease).SerializeToString()
    )


def deleted_key(written: tuple[int, bytes]) -> bytes:
    assert written[0] == Op.DELETE_RANGE
    return pb.DeleteRangeRequest.FromString(written[1]).key


def test_steps_are_executed_in_order(fake: FakeBackend) -> None:
    results: list[Any] = []

    def recipe() -> Recipe:
        results.append((yield Write(Op.PUT, b"x")))
        results.append((yield pb.RangeRequest(key=b"a")).header.revision)
        results.append((yield Wait(b"k", b"", 0, lambda event: event.kv.value == b"2")).kv.value)

    fake.run_recipe(recipe())
    fake.answer_write(5)
    fake.answer_read(6)
    fake.bench.write(k=b"1")
    fake.bench.write(k=b"2")

    assert results == [(5, b""), 6, b"2"]
    assert len(fake.bench.hub) == 0


def test_a_failed_step_ends_the_call_with_unknown_and_its_text(fake: FakeBackend) -> None:
    fake.refuse = LEASE_NOT_FOUND
    lock(fake)

    assert fake.caller.outcomes == [(2, "etcdserver: requested lease not found")]


def test_a_recipe_may_continue_after_a_failed_step(fake: FakeBackend) -> None:
    def recipe() -> Recipe:
        try:
            yield Write(Op.PUT, b"x")
        except EtcdError:
            fake.refuse = None
            yield Write(Op.PUT, b"y")

    fake.refuse = LEASE_NOT_FOUND
    fake.run_recipe(recipe())

    assert fake.writes[0][1] == b"y"
    assert fake.caller.outcomes == []


def test_a_disconnect_while_waiting_deletes_the_lock_key(fake: FakeBackend) -> None:
    lock(fake)
    fake.answer_write(9, QUEUED)
    fake.answer_read(9, KeyValue(key=b"l/1", create_revision=3))
    assert len(fake.bench.hub) == 1

    fake.caller.leave()

    assert len(fake.bench.hub) == 0
    assert deleted_key(fake.answer_write(10)) == b"l/7"


@pytest.mark.parametrize("method", ["lock", "observe"])
def test_a_key_created_again_ends_the_wait_if_its_deletion_was_compacted(fake, method) -> None:
    if method == "lock":
        lock(fake)
        fake.answer_write(9, QUEUED)
    else:
        request = epb.LeaderRequest(name=b"l").SerializeToString()
        ElectionService(fake, fake.bench.hub).observe(fake.caller, request)
    fake.answer_read(1, KeyValue(key=b"l/1", create_revision=1))

    fake.bench.write(**{"l/1": b"the first version of a new key"})

    assert len(fake.reads) == 1


def test_a_disconnect_during_the_write_deletes_the_lock_key(fake: FakeBackend) -> None:
    lock(fake)

    fake.caller.leave()
    early = len(fake.writes)
    fake.answer_write(9, QUEUED)

    assert early == 1
    assert not fake.reads
    assert deleted_key(fake.answer_write(10)) == b"l/7"


def test_a_holder_that_asks_again_and_disconnects_keeps_the_lock(fake: FakeBackend) -> None:
    own = {"response_range": {"kvs": [{"key": b"l/7", "create_revision": 3}]}}
    lock(fake)

    fake.caller.leave()
    fake.answer_write(9, pb.TxnResponse(responses=[own, own]))

    assert not fake.writes
    assert not fake.reads


def test_a_new_contender_does_not_read_the_queue_in_its_write(fake: FakeBackend) -> None:
    lock(fake)

    _, written = fake.answer_write(9, QUEUED)
    fake.answer_read(9, KeyValue(key=b"l/7", create_revision=9))

    assert [op.HasField("request_put") for op in pb.TxnRequest.FromString(written).success] == [
        True
    ]
    assert lpb.LockResponse.FromString(*fake.caller.outcomes).key == b"l/7"


def test_only_the_first_read_of_a_new_contender_is_serializable(fake: FakeBackend) -> None:
    lock(fake)
    fake.answer_write(9, QUEUED)

    fake.answer_read(8)  # a migration's copy does not have the write yet

    assert fake.serializable == [True, False]


def test_keys_of_the_same_revision_do_not_hide_a_predecessor(fake: FakeBackend) -> None:
    twins = [KeyValue(key=key, create_revision=9) for key in (b"l/6", b"l/7")]
    lock(fake)
    fake.answer_write(9, QUEUED)

    fake.answer_read(9, *twins, more=True)
    again = fake.answer_read(9, *twins, KeyValue(key=b"l/1", create_revision=3))

    assert (again.limit, len(fake.bench.hub), fake.caller.outcomes) == (4, 1, [])
    assert (again.sort_target, again.sort_order) == (again.CREATE, again.DESCEND)


def test_a_key_that_was_created_again_does_not_get_the_lock(fake: FakeBackend) -> None:
    lock(fake)
    fake.answer_write(9, QUEUED)
    fake.answer_read(13)  # the key is now of revision 12, and one of 10 may hold the lock

    assert fake.caller.outcomes == [(2, "mutex: session is expired")]
    assert not fake.writes


def test_a_read_is_dropped_after_a_disconnect(fake: FakeBackend) -> None:
    ended: list[str] = []

    def recipe() -> Recipe:
        try:
            yield pb.RangeRequest(key=b"a")
        except CallEndedError:
            ended.append("raised")
            raise

    fake.run_recipe(recipe())
    fake.caller.leave()
    fake.answer_read(6)

    assert ended == ["raised"]
    assert fake.caller.outcomes == []


def test_a_compaction_during_a_wait_makes_the_queue_be_read_again(fake: FakeBackend) -> None:
    for _ in range(6):
        fake.bench.write(other=b"x")
    lock(fake)
    fake.answer_write(7, QUEUED)
    fake.bench.history.compact(6)
    fake.answer_read(4, KeyValue(key=b"l/1", create_revision=3))
    fake.bench.loop.run()

    again = fake.answer_read(7, KeyValue(key=b"l/7", create_revision=7))

    assert again.max_create_revision == 7
    (answer,) = fake.caller.outcomes
    assert lpb.LockResponse.FromString(answer).key == b"l/7"


def test_an_observer_gets_each_proclamation_of_a_burst_from_one_read(fake: FakeBackend) -> None:
    parts: tuple[Any, Any, Any] = (fake, fake.bench.hub, fake.caller)
    ElectionService(*parts[:2]).observe(parts[2], epb.LeaderRequest(name=b"n").SerializeToString())
    fake.answer_read(1)
    fake.bench.write(**{"n/1": b"0"})
    fake.bench.history.slices = 0

    for value in (b"1", b"2", None):
        fake.bench.history.write(**{"n/1": value})
    fake.bench.write(**{"n/1": b"another term"})

    values = [epb.LeaderResponse.FromString(each).kv.value for each in fake.caller.outcomes]
    assert (values, fake.bench.history.slices) == ([b"0", b"1", b"2"], 1)


def test_observe_ends_when_the_read_permission_is_revoked(fake: FakeBackend) -> None:
    def users(revision: int, key: bytes) -> None:
        role = Role(name=b"r", keyPermission=[Permission(key=key, range_end=key + b"0")])
        fake.bench.history.stored_auth = 2 * revision + 1
        fake.bench.history.users = {
            USER_ROW + "anna": User(name=b"anna", roles=["r"]).SerializeToString(),
            ROLE_ROW + "r": role.SerializeToString(),
        }

    identity = fake.caller.identity = Identity("token")
    identity.caller = ("anna", 5)
    users(5, b"n")
    parts: tuple[Any, Any, Any] = (fake, fake.bench.hub, fake.caller)
    ElectionService(*parts[:2]).observe(parts[2], epb.LeaderRequest(name=b"n").SerializeToString())
    fake.answer_read(1)

    fake.bench.write(**{"n/1": b"visible"})
    users(6, b"m")
    fake.bench.write(**{"n/1": b"secret"})

    observed, end = fake.caller.outcomes
    assert epb.LeaderResponse.FromString(observed).kv.value == b"visible"
    assert end == (2, PERMISSION_DENIED.text)


@pytest.mark.parametrize("path", ["Proclaim", "Resign"])
def test_a_leader_without_a_key_is_refused_as_by_etcd(fake: FakeBackend, path: str) -> None:
    parts: tuple[Any, Any, Any] = (fake, fake.bench.hub, fake.caller)
    service = ElectionService(*parts[:2])
    request = getattr(epb, f"{path}Request")(leader=epb.LeaderKey(name=b"n"))

    getattr(service, path.lower())(parts[2], request.SerializeToString())

    assert fake.caller.outcomes == [(2, "etcdserver: key is not provided")]
    assert fake.writes == []


def test_a_stream_gets_no_event_until_its_client_reads(fake: FakeBackend) -> None:
    def recipe() -> Recipe:
        event = yield Wait(b"a", b"", 2, lambda _: True)
        fake.caller.send(event.kv.value)

    fake.caller.method.is_unary = fake.caller.reads = False
    fake.run_recipe(recipe())
    fake.bench.write(a=b"1")
    assert not fake.caller.outcomes
    fake.caller.reads = True
    fake.caller.on_drain()
    fake.bench.loop.run()

    assert fake.caller.outcomes == [b"1"]


@pytest.mark.parametrize(
    ("prefix", "end"), [(b"a/", b"a0"), (b"a\xff", b"b"), (b"\xff\xff", b"\0"), (b"", b"\0")]
)
def test_the_end_of_a_prefix(prefix: bytes, end: bytes) -> None:
    assert prefix_end(prefix) == end


def test_a_wait_that_has_ended_does_not_keep_its_call(fake: FakeBackend) -> None:
    def recipe() -> Recipe:
        yield Wait(b"l/1", b"", 0, lambda _: True)

    fake.run_recipe(recipe())
    runner = weakref.ref(fake.caller.on_close.__self__)

    fake.caller.leave()
    fake.caller.on_close = None

    assert runner() is None  # without the garbage collector
