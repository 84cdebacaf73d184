"""What the Authenticator lets each caller do, as users, roles and tokens change."""

from math import inf
from types import SimpleNamespace

import pytest

from tests.support.kv.driver import refusal
from trouped.api.auth.admin_only import as_root, require_root
from trouped.api.auth.authenticator import Authenticator
from trouped.etcdpb.auth_pb2 import Role, User
from trouped.kv.auth.state import NOBODY, UNASKED
from trouped.kv.errors import (
    AUTH_OLD_REVISION,
    INVALID_AUTH_TOKEN,
    PERMISSION_DENIED,
    USER_EMPTY,
    EtcdError,
)
from trouped.net.grpc.rpcs import Access


class View:
    """A read transaction with root, and with anna, who may read one key."""

    def __init__(self, revision=5, *, enabled=True, key=b"a"):
        self.auth = 2 * revision + enabled
        self._rows = {
            "auth/user/root": User(roles=["root"]),
            "auth/user/anna": User(roles=["reader"]),
            "auth/role/reader": Role(keyPermission=[{"permType": "READ", "key": key}]),
        }

    def auth_rows(self, prefix):
        return {n: row.SerializeToString() for n, row in self._rows.items() if n.startswith(prefix)}


VIEW = View()
TOKENS = {"root": ("root", None, inf), "anna": ("anna", None, 100.0), "old": ("anna", 4, inf)}


class Tokens:
    def __init__(self):
        self.lookups = []

    def find(self, token, source, now):
        self.lookups.append((token, source, now))
        if token not in TOKENS:
            raise EtcdError(INVALID_AUTH_TOKEN)
        return TOKENS[token]


@pytest.fixture
def guard():
    made = Authenticator(Tokens(), by_certificate=False)
    made.refresh(VIEW)
    return made


def call_with(guard, token, **attributes):
    return SimpleNamespace(
        identity=guard.identify({b"token": token} if token else {}), **attributes
    )


def logged_in(guard, token):
    call = call_with(guard, token)
    guard.caller(call, VIEW)
    return call


@pytest.mark.parametrize(
    ("headers", "token", "source_token"),
    [
        ({b"token": b"a", b"authorization": b"b"}, "a", ""),
        ({b"authorization": b"Bearer b"}, "b", ""),
        ({b"token": b"a~b~c"}, "a", "b~c"),
        ({b"token": b"\xff"}, "\ufffd", ""),
        pytest.param({b"token": b"x" * 8192}, "x" * 8192, "", id="longest"),
        ({b"token": b"x" * 8193}, "", ""),
    ],
)
def test_the_token_is_taken_from_the_headers(guard, headers, token, source_token):
    identity = guard.identify(headers)

    assert (identity.token, identity.source_token) == (token, source_token)


def checks(guard, call):
    return (
        refusal(guard.check_known, call, VIEW),
        refusal(guard.check_keys, call, VIEW, list),
        refusal(guard.check_keys, call, VIEW, lambda: [b"a"]),
        refusal(guard.check_keys, call, VIEW, lambda: [b"a", b"b"]),
        refusal(guard.check_root, call, VIEW),
    )


@pytest.mark.parametrize(
    ("token", "outcomes", "reads"),
    [
        (b"root", (None,) * 5, [b"a", b"b"]),
        (b"anna", (None, None, None, PERMISSION_DENIED, PERMISSION_DENIED), [b"a"]),
        (b"old", (None, None, AUTH_OLD_REVISION, AUTH_OLD_REVISION, PERMISSION_DENIED), []),
        (b"unknown", (INVALID_AUTH_TOKEN,) * 5, []),
        (None, (USER_EMPTY,) * 5, []),
    ],
)
def test_each_caller_has_its_rights_until_authentication_is_disabled(guard, token, outcomes, reads):
    call = call_with(guard, token)
    assert not guard.may_read(call, b"a")
    assert not guard.may_still_read(call, b"a")

    assert checks(guard, call) == outcomes
    assert [key for key in (b"a", b"b") if guard.may_read(call, key)] == reads

    guard.refresh(View(6, enabled=False))
    assert checks(guard, call) == (None,) * 5
    assert (guard.may_still_read(call, b"b"), guard.callers([call])) == (True, None)


@pytest.mark.parametrize("check", ["caller", "check_known", "check_root", "check_keys"])
def test_a_token_is_looked_up_once_in_the_calls_transaction(guard, check):
    for _ in range(2):
        getattr(guard, check)(call_with(guard, b"root"), VIEW, *[list] * (check == "check_keys"))

    assert guard.tokens.lookups == [("root", VIEW, 0.0)]


def test_a_certificate_counts_only_if_configured_and_without_a_token(guard):
    trusting = Authenticator(Tokens(), by_certificate=True)
    trusting.refresh(VIEW)
    call = call_with(guard, None, certificate_name="anna")

    assert (guard.known(call), trusting.known(call)) == (NOBODY, ("anna", 5))
    assert trusting.callers([call, object()]) == [("anna", 5), NOBODY]
    assert [trusting.may_still_read(call, key) for key in (b"a", b"b")] == [True, False]
    assert trusting.caller(call_with(trusting, b"old", certificate_name="root"), VIEW) == (
        "anna",
        4,
    )


@pytest.mark.parametrize(("load", "revision"), [("refresh", 6), ("reload", 5), ("reload", 4)])
def test_a_change_of_permissions_ends_the_cached_ones(guard, load, revision):
    call, changed = logged_in(guard, b"anna"), View(revision, key=b"b")

    getattr(guard, load)(changed)

    assert (guard.known(call), guard.callers([call]), guard.take_used()) == (None, [UNASKED], [])
    assert not guard.may_read(call, b"a")
    assert [guard.may_still_read(call, key) for key in (b"a", b"b")] == [False, True]
    assert guard.caller(call, changed) == ("anna", revision)
    assert [guard.may_read(call, key) for key in (b"a", b"b")] == [False, True]


def test_only_a_newer_view_is_loaded_and_announced():
    guard, events = Authenticator(Tokens(), by_certificate=False), []
    guard.before_refresh, guard.changed = events.append, lambda: events.append(guard.packed)
    unused, older = SimpleNamespace(auth=None), View(4)
    assert guard.on is False

    for view in (unused, VIEW, VIEW, older):
        guard.refresh(view)
    guard.reload(unused)

    assert events == [unused, VIEW, 11, VIEW, older, 2]


def test_users_are_cached_only_while_authentication_is_enabled(guard):
    assert guard.full_state(VIEW) is guard.state
    guard.refresh(View(7, enabled=False))
    full = guard.full_state(VIEW)

    assert (guard.state.users, list(full.users), full.packed) == ({}, ["anna", "root"], 14)


@pytest.mark.parametrize(("now", "anna"), [(99, ("anna", 5)), (100, UNASKED), (101, UNASKED)])
def test_an_expired_token_proposes_nothing_but_its_watches_go_on(guard, now, anna):
    calls = [logged_in(guard, b"anna"), logged_in(guard, b"root"), call_with(guard, b"old")]
    guard.now = now

    assert guard.callers(calls) == [anna, ("root", 5), UNASKED]
    assert guard.may_read(calls[0], b"a") == (anna != UNASKED)
    assert guard.may_still_read(calls[0], b"a")


def test_a_read_counts_as_a_use_of_both_parts_of_a_token(guard):
    reading, *_ = (logged_in(guard, token) for token in (b"anna~1", b"root~2", b"old"))
    call_with(guard, b"unknown~3")
    guard.now = 5
    assert guard.take_used() == ["anna", "root", "old"]

    guard.may_read(reading, b"a")

    assert guard.take_used() == ["anna"]
    assert [guard.source_tokens(since) for since in (0, 5, 6)] == [{"1", "2"}, {"1"}, set()]


@pytest.mark.parametrize(("room", "size"), [(10_000, 12), (1024, 8192)], ids=["count", "bytes"])
def test_the_cache_is_emptied_whenever_it_is_full(guard, room, size):
    tokens = (b"root~%0*d" % (size - 5, number) for number in range(3 * room))
    first = logged_in(guard, next(tokens))
    for _ in range(2):
        for _ in range(room - 1):
            guard.identify({b"token": next(tokens)})
        assert guard.known(first) == ("root", 5)
        evicted, first = first, logged_in(guard, next(tokens))
        assert guard.known(evicted) is None


def test_an_evicted_identity_shares_its_lookup_and_keeps_it_for_a_second(guard, monkeypatch):
    monkeypatch.setattr("trouped.api.auth.authenticator.IDENTITIES_MAX", 1)
    evicted, _, cached = (call_with(guard, token) for token in (b"anna", b"root", b"anna"))
    guard.now = 5
    guard.caller(evicted, VIEW)

    for now, expected in {5.9: (True, True), 6: (False, True), 100: (False, False)}.items():
        guard.now = now
        assert (guard.may_read(evicted, b"a"), guard.may_read(cached, b"a")) == expected


class Backend:
    def __init__(self, guard):
        self.guard, self.reads, self.deferred = guard, [], []
        self.soon = self.deferred.append

    def read(self, call, serve, *, serializable):
        self.reads.append(serializable)
        serve(VIEW, call)


@pytest.mark.parametrize("access", Access)
def test_a_root_method_runs_only_after_the_read_that_has_checked_the_role(guard, access):
    backend, handled = Backend(guard), []
    anna, root = call_with(guard, b"anna"), call_with(guard, b"root")
    handle = require_root(backend, SimpleNamespace(access=access), lambda *a: handled.append(a))

    outcomes = [refusal(handle, call, b"data") for call in (anna, root)]

    if access not in (Access.ROOT, Access.ROOT_LINEARIZABLE):
        assert (backend.reads, handled) == ([], [(anna, b"data"), (root, b"data")])
        return
    assert (outcomes, handled) == ([PERMISSION_DENIED, None], [])
    assert backend.reads == [access is Access.ROOT] * 2
    (proceed,) = backend.deferred
    proceed()
    assert handled == [(root, b"data")]


def test_the_root_check_needs_no_quorum_by_default_and_a_later_error_fails_the_call(guard):
    def proceed():
        raise EtcdError(USER_EMPTY)

    backend, failures = Backend(guard), []
    as_root(backend, call_with(guard, b"root", fail=failures.append), proceed)
    backend.deferred[0]()

    assert (backend.reads, failures) == ([True], [USER_EMPTY])
    assert guard.tokens.lookups == [("root", VIEW, 0.0)]


def test_an_evicted_identity_without_a_successor_returns_to_the_cache(guard, monkeypatch):
    monkeypatch.setattr("trouped.api.auth.authenticator.IDENTITIES_MAX", 1)
    evicted, _ = call_with(guard, b"anna"), call_with(guard, b"root")

    guard.caller(evicted, VIEW)

    assert (guard.take_used(), call_with(guard, b"anna")) == (["anna"], evicted)
