"""The put by which a copy recognises the revision of a forwarded txn."""

from __future__ import annotations

import pytest

from trouped.etcdpb import rpc_pb2 as pb
from trouped.policy.migration.identity import first_put

PUT = pb.PutRequest(key=b"k")
DELETE_ALL = {"request_delete_range": {"key": b"a", "range_end": b"\0"}}


@pytest.mark.parametrize(
    ("then", "expected"),
    [
        ({"request_delete_range": {"key": b"a"}}, PUT),
        (DELETE_ALL, None),
        ({"request_txn": {"success": [DELETE_ALL]}}, None),
    ],
)
def test_put_that_its_txn_may_have_deleted_is_not_looked_for(then, expected):
    request = pb.TxnRequest(success=[{"request_put": PUT}, then]).SerializeToString()
    response = pb.TxnResponse(succeeded=True).SerializeToString()
    assert first_put("KV/Txn", request, response) == expected
