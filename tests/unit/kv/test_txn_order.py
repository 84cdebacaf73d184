"""Txn errors: the state machine reports any failure, but clients get the first, as in etcd."""

from __future__ import annotations

import pytest

from tests.support.kv.driver import MemoryDriver
from tests.support.kv.random_requests import RandomRequests
from tests.support.seeds import some
from trouped.etcdpb.rpc_pb2 import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest
from trouped.kv.errors import (
    COMPACTED,
    FUTURE_REV,
    KEY_NOT_FOUND,
    LEASE_NOT_FOUND,
    EtcdError,
    Status,
)
from trouped.kv.txn import CHECKS, check_in_order, compares_ranges

pytestmark = pytest.mark.thorough

KEYLESS = RequestOp(request_put=PutRequest(key=b"nobody", ignore_value=True))
LEASELESS = RequestOp(request_put=PutRequest(key=b"a", lease=9))
BOTH = RequestOp(request_put=PutRequest(key=b"nobody", ignore_value=True, lease=9))
FUTURE = RequestOp(request_range=RangeRequest(key=b"a", revision=99))
PAST = RequestOp(request_range=RangeRequest(key=b"a", revision=-2))
GOOD = RequestOp(request_put=PutRequest(key=b"b"))


def first_fault(driver: MemoryDriver, request: TxnRequest) -> Status | None:
    """Return the error that etcd would report; None if it would apply the txn."""
    machine, store = driver.machine, driver.store
    try:
        check_in_order(
            store,
            lambda lease_id: store.lease(lease_id) is not None,
            request,
            machine.revision,
            machine.compact_revision,
        )
    except EtcdError as error:
        return error.status
    return None


@pytest.mark.parametrize(
    ("operations", "status"),
    [
        ([GOOD, FUTURE, LEASELESS], FUTURE_REV),
        ([GOOD, LEASELESS, FUTURE], LEASE_NOT_FOUND),
        ([BOTH], LEASE_NOT_FOUND),
        ([KEYLESS, LEASELESS], KEY_NOT_FOUND),
        ([RequestOp(request_txn=TxnRequest(success=[PAST])), KEYLESS], COMPACTED),
        ([RequestOp(request_txn=TxnRequest(failure=[PAST])), KEYLESS], KEY_NOT_FOUND),
        ([GOOD], None),
    ],
)
def test_the_first_operation_at_fault_is_named(
    operations: list[RequestOp], status: Status | None
) -> None:
    assert first_fault(MemoryDriver(), TxnRequest(success=operations)) == status


def test_compares_over_ranges_are_not_rechecked() -> None:
    request = TxnRequest(compare=[Compare(key=b"a", range_end=b"z")], failure=[KEYLESS])

    assert first_fault(MemoryDriver(), request) is None


@pytest.mark.long
@pytest.mark.parametrize("seed", some(range(9), 1))  # short runs: the time grows quadratically
def test_there_is_a_fault_where_the_state_machine_refuses_and_nowhere_else(seed: int) -> None:
    driver, requests = MemoryDriver(), RandomRequests(seed)
    refused = 0
    for _ in range(500):
        request = requests.write()
        plain = isinstance(request, TxnRequest) and not compares_ranges(request)
        fault = first_fault(driver, request) if plain else None

        (result,) = driver.propose(request)

        if plain:
            refuses = isinstance(result, int) and -result in {each.number for each in CHECKS}
            assert refuses == (fault is not None), request
            refused += refuses
        requests.revision = driver.machine.revision
        requests.compact_revision = driver.machine.compact_revision
    assert refused > 6
