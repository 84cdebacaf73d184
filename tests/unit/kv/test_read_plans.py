"""What a gateway concludes about the cost of a range or txn before it reads or proposes it."""

import pytest

from trouped.etcdpb.rpc_pb2 import Compare, RangeRequest, TxnRequest
from trouped.kv.range import arrange, check_revision, fetch_limit, merged, sort_key
from trouped.kv.txn import holds, is_small_txn
from trouped.kv.write_reads import returned_ranges

KEYS = {"key": b"a", "range_end": b"z"}


@pytest.mark.parametrize(
    ("options", "fetched"),
    [
        ({}, 0),
        ({"limit": -5}, 0),
        ({"limit": 1}, 2),
        ({"limit": 2**63 - 1}, 2**62 + 1),
        ({"limit": 3, "sort_order": "ASCEND"}, 4),
        ({"limit": 3, "sort_target": "MOD"}, 4),
        ({"limit": 3, "sort_target": "MOD", "sort_order": "ASCEND"}, 0),
        ({"limit": 3, "sort_order": "DESCEND"}, 0),
        ({"limit": 3, "max_create_revision": 9}, 0),
    ],
)
def test_a_scan_stops_after_the_limit_unless_it_must_sort_or_filter(options, fetched):
    assert fetch_limit(RangeRequest(**options)) == fetched


def test_the_current_revision_is_read_as_the_newest():
    assert [check_revision(asked, 3, 1) for asked in (-1, 0, 1, 2, 3)] == [0, 0, 1, 2, 0]


@pytest.mark.parametrize("target", RangeRequest.SortTarget.keys())
def test_merging_sorted_parts_equals_sorting_the_whole(target):
    kvs = [(bytes([n]), bytes([n % 3]), n % 4, n * 3 % 7, n % 2, 0) for n in range(8)]
    for order in ("NONE", "ASCEND", "DESCEND"):
        request = RangeRequest(sort_target=target, sort_order=order)
        parts = [arrange(request, part)[0] for part in (kvs[:3], kvs[3:])]

        assert (list(merged(request, parts)), False) == arrange(request, kvs)
        assert (sort_key(request) is None) == (target == "KEY" and order != "DESCEND")


@pytest.mark.parametrize(
    ("compare", "read", "is_small"),
    [
        ({}, {}, True),
        ({}, {"revision": -1}, True),
        ({}, {"revision": 1}, False),
        ({}, KEYS, False),
        (KEYS, {}, False),
    ],
)
def test_a_txn_is_small_if_it_reads_single_keys_at_the_newest_revision(compare, read, is_small):
    for branch in ("success", "failure"):
        ops = [{"request_range": {}}, {"request_range": read}]
        assert is_small_txn(TxnRequest(compare=[{}, compare], **{branch: ops})) == is_small


def test_an_unknown_relation_holds_and_an_unknown_target_is_equal():
    kv = (b"k", b"v", 2, 3, 4, 5)

    assert holds(Compare(result=9), kv)
    assert [n for n in range(4) if holds(Compare(target=9, result=n), kv)] == [Compare.EQUAL]


def ranged(**options):
    return {"request_range": KEYS | options}


@pytest.mark.parametrize(
    ("op", "returned"),
    [
        ({"request_put": {"key": b"a"}}, None),
        ({"request_delete_range": KEYS}, None),
        ({"request_delete_range": KEYS | {"prev_kv": True}}, {}),
        ({"request_txn": {"compare": [KEYS | {"target": "VALUE"}]}}, None),
        (ranged(count_only=True), None),
        (ranged(revision=-1), {}),
        (ranged(revision=4), {"revision": 4}),
        (ranged(limit=3, sort_order="DESCEND"), {"limit": 3}),
        (ranged(keys_only=True), {"keys_only": True}),
        (ranged(keys_only=True, sort_target="VALUE"), {}),
    ],
)
def test_the_ranges_that_a_write_may_return(op, returned):
    found = returned_ranges(TxnRequest(success=[op], failure=[op]))

    assert list(found) == ([] if returned is None else [RangeRequest(**KEYS, **returned)] * 2)
