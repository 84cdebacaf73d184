"""The state machine against an independent model: whole results, keys, counters and the hash."""

from contextlib import closing
from random import Random

import pytest

from tests.support.kv.driver import OPS, SqliteDriver
from tests.support.kv.random_requests import RandomRequests
from tests.support.kv.reference import Reference
from trouped.kv.errors import EtcdError

LIMITS = {
    "usual limits": {},
    "short pages": {"pages.PAGE_BYTES": 132},
    "small buffer": {"writer.BUFFER_BYTES_MAX": 600},
    "few merged keys": {"writer.MERGED_KEYS_MAX": 2},
    "deferred responses": {"machine.BODY_BYTES_MAX": 132, "range.PAGE_BYTES": 200},
}


def answer(ask, request):
    try:
        response = ask(request)
    except EtcdError as error:
        return error.status
    return response if isinstance(response, bytes) else response.SerializeToString()


@pytest.mark.parametrize(("seed", "limits"), list(enumerate(LIMITS.values())), ids=list(LIMITS))
def test_random_batches_have_the_models_results(seed, limits, tmp_path, monkeypatch):
    for name, value in limits.items():
        monkeypatch.setattr(f"trouped.kv.{name}", value)
    may_defer = "machine.BODY_BYTES_MAX" in limits
    model, requests, chance = Reference(), RandomRequests(seed), Random(seed)
    makers = (requests.write, requests.txn, requests.fill, requests.change_and_list)
    with closing(SqliteDriver(tmp_path / "db")) as driver:
        machine = driver.machine
        for _ in range(150):
            batch, allowed = [], []
            for make in chance.choices(makers, (6, 3, 1, 2), k=chance.randint(1, 6)):
                before = requests.revision = model.revision
                requests.compact_revision = model.compact_revision
                batch.append(make())
                result = model.apply(batch[-1])
                allowed.append([result])
                if isinstance(result, int) and result < 0:
                    model.counts.refused += bytes([OPS[type(batch[-1]).__name__]])
                elif may_defer:
                    allowed[-1].append((model.revision, before))

            for request, result, right in zip(batch, driver.propose(*batch), allowed, strict=True):
                assert result in right, request
            assert (machine.hash, machine.counts) == (model.hash, model.counts)
            read, txn = requests.range(), requests.txn(read_only=True)
            assert answer(driver.range, read) == answer(model.range, read), read
            assert answer(driver.read_txn, txn) == answer(model.txn, txn), txn
