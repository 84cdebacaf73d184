"""The encoding of v2 requests, their fast path, their guard, and their deferred results."""

from contextlib import closing

import msgpack
import pytest

from tests.support.kv.auth_management import Managed
from tests.support.kv.driver import MemoryDriver, SqliteDriver
from tests.support.kv.memory import MemoryStore
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.auth.management import AuthOp
from trouped.kv.batch import Op, encode_batch
from trouped.kv.v2.deferred import restore
from trouped.kv.v2.errors import V2Code, V2Error
from trouped.kv.v2.node import ROOT, Node
from trouped.kv.v2.request import (
    V2Request,
    Verb,
    decode_request,
    decode_result,
    encode_request,
)
from trouped.kv.v2.tree import Tree


def request(verb=Verb.SET, path=b"/a", **fields):
    return encode_request(V2Request(verb, path, **fields))


def apply(driver, *requests):
    entry = encode_batch(0, 0, 0, bytes([Op.V2] * len(requests)), requests)
    return driver.entries(entry)[0].results


def test_requests_and_results_keep_their_encoding_and_may_grow():
    fields = [8, b"", 0, b"", 0, False, False, False, b"", 0, False]

    assert encode_request(V2Request(Verb.SYNC)) == msgpack.packb(fields)
    assert decode_request(msgpack.packb([*fields, "later"])) == V2Request(Verb.SYNC)
    assert decode_result(msgpack.packb([4, 0, b"event", "later"])) == (4, 0, b"event")


def test_the_root_has_no_indexes_and_an_error_needs_no_cause():
    assert Node(b"", True, b"", 0, 0) == ROOT
    assert str(V2Error(V2Code.KEY_EXISTS)) == "105 b''"


@pytest.mark.parametrize(("size", "is_fast"), [(13, True), (8192, True), (8193, False)])
def test_the_fast_path_takes_a_prefetched_replacement_whose_event_is_small(size, is_fast):
    rows, prefetched = MemoryStore().v2_rows(make=True), []
    rows.look_up = prefetched.extend
    tree, data = Tree(rows), request(path=b"/abcd", value=b"new")
    tree.execute(request(path=b"/abcd", value=b"v" * (size - 13)), guarded=False)
    tree.flush()
    assert tree.set_value(data) is None

    tree.prefetch([data, request(Verb.CREATE_IN_ORDER), request(Verb.SYNC)])

    assert (prefetched, tree.set_value(data) is not None) == ([b"/abcd"], is_fast)
    tree.flush()
    assert (rows.index(), tree.set_value(data)) == (4 + is_fast, None)


def test_a_batch_of_two_replacements_takes_the_fast_path(monkeypatch):
    driver = MemoryDriver()
    apply(driver, request())
    monkeypatch.delattr(Tree, "execute")

    assert [decode_result(body)[0] for _, body in apply(driver, request(), request())] == [5, 6]


def test_authentication_stops_guarded_requests_from_the_next_one_on():
    driver, refused = MemoryDriver(), (5, V2Code.UNAUTHORIZED, b"Insufficient credentials")
    Managed(driver).ask(pb.AuthUserAddRequest(name="root"))
    Managed(driver).ask(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    apply(driver, request())
    ops, requests = bytes([Op.V2, Op.AUTH, Op.V2]), [request(), bytes([AuthOp.ENABLE]), request()]

    *_, same_entry = driver.entries(encode_batch(0, 0, 0, ops, requests))[0].results
    next_entry, unguarded = apply(driver, request(), request(unguarded=True))

    assert decode_result(same_entry[1]) == decode_result(next_entry[1]) == refused
    assert decode_result(unguarded[1])[:2] == (6, 0)


def test_a_name_in_order_that_a_client_has_taken_is_not_overwritten():
    taken = b"/a/%020d" % 5

    _, (_, body) = apply(MemoryDriver(), request(path=taken), request(Verb.CREATE_IN_ORDER))

    assert decode_result(body) == (4, V2Code.KEY_EXISTS, taken)


def test_one_sync_expires_a_limited_number_of_nodes(monkeypatch):
    monkeypatch.setattr("trouped.kv.v2.tree.EXPIRED_MAX", 2)
    driver = MemoryDriver()

    apply(
        driver, *(request(path=b"/%d" % n, expires=n) for n in (1, 2, 3)), request(Verb.SYNC, now=9)
    )

    assert driver.machine.v2 == (8, 3)


@pytest.mark.parametrize("excess", [0, 1])
def test_a_full_entry_refers_to_events_and_shortens_causes(excess, tmp_path, monkeypatch):
    large, roomy = b"v" * 3000, MemoryDriver()
    requests = [request(path=path, value=large) for path in (b"/a", b"/a", b"/new")]
    requests.append(request(Verb.COMPARE_AND_SWAP, prev_value=b"x"))
    apply(roomy, request())
    whole = [body for _, body in apply(roomy, *requests)]
    monkeypatch.setattr("trouped.kv.machine.ENTRY_BYTES_MAX", len(whole[0]) - excess)

    with closing(SqliteDriver(tmp_path / "db")) as driver:
        apply(driver, request())
        *changes, (_, failure) = apply(driver, *requests)

        assert changes == [(1, whole[0]), (1, -12), (1, -15)]
        assert decode_result(failure) == (7, 101, (b"[x != " + large)[:2048] + b"...")
        with driver.reader.view() as view:
            assert [restore(view.v2(), one) for one in (-12, -15, -16)] == [*whole[1:3], None]


def test_parents_are_stored_before_their_children_and_an_idle_flush_saves_nothing():
    rows, written = MemoryStore().v2_rows(make=True), []
    rows.put, rows.save = lambda node: written.append(node.path), lambda n, _: written.append(n)
    tree = Tree(rows)

    tree.flush()
    tree.execute(request(path=b"/a/b/c"), guarded=False)
    tree.flush()
    tree.flush()

    assert written == [b"/a", b"/a/b", b"/a/b/c", 4]


def test_one_child_is_read_to_learn_whether_a_directory_is_empty():
    rows, asked = MemoryStore().v2_rows(make=True), []
    rows.children = lambda path, limit: asked.append((path, limit))
    tree = Tree(rows)

    for verb in (Verb.SET, Verb.DELETE):
        tree.execute(request(verb, is_dir=True), guarded=False)

    assert asked == [(b"/a", 1)]
