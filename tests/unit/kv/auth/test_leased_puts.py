"""Leased puts by restricted users are authorized one by one but still written in bulk."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest

from tests.support.kv.auth_management import HASH, Managed
from tests.support.kv.driver import KINDS, OPS, driver_over
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.batch import encode_batch
from trouped.kv.errors import AUTH_OLD_REVISION, PERMISSION_DENIED

USERS = ("root", "anna", "ben")
REFUSED = (-PERMISSION_DENIED.number, -AUTH_OLD_REVISION.number)
KEYS = (b"a/1", b"a/2", b"ab", b"b/1", b"b/2")


def with_users(kind: str, folder: Path) -> Managed:
    """Root, anna who writes from a/ to b, ben who writes from ab on, and the leases 1 and 2."""
    folder.mkdir(exist_ok=True)
    managed = Managed(driver_over(kind, folder))
    for name in USERS:
        assert managed.ask(pb.AuthUserAddRequest(name=name, hashedPassword=HASH)) is None
        assert managed.ask(pb.AuthRoleAddRequest(name=name)) is None
        assert managed.ask(pb.AuthUserGrantRoleRequest(user=name, role=name)) is None
    assert managed.grant("anna", b"a/", b"b") is None
    assert managed.grant("ben", b"ab", b"c") is None
    assert managed.ask(pb.AuthEnableRequest()) is None
    grants = [pb.LeaseGrantRequest(ID=lease, TTL=60) for lease in (1, 2)]
    assert all(result not in REFUSED for result in apply_entry(managed, grants, ["root"] * 2))
    return managed


def apply_entry(managed: Managed, requests: list[Any], names: list[str]) -> list[Any]:
    """Apply users' requests as one entry; return the results."""
    ops = bytes(OPS[type(request).__name__] for request in requests)
    datas = [request.SerializeToString() for request in requests]
    callers = [(name.removeprefix("old "), managed.revision - (" " in name)) for name in names]
    (applied,) = managed.driver.entries(encode_batch(0, 0, 0, ops, datas, callers))
    return applied.results


def any_request(chance: random.Random) -> Any:
    key, lease = chance.choice(KEYS), chance.choice((0, 1, 1, 2))
    put = pb.PutRequest(key=key, value=b"v", lease=lease)
    others = (
        pb.DeleteRangeRequest(key=key),
        pb.TxnRequest(success=[pb.RequestOp(request_put=put)]),
        pb.LeaseRevokeRequest(ID=lease),
        pb.LeaseGrantRequest(ID=lease, TTL=60),
    )
    return chance.choice((put, put, put, *others))


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_results_do_not_depend_on_batching(kind: str, tmp_path: Path) -> None:
    alone, together = (with_users(kind, tmp_path / name) for name in ("alone", "together"))
    refused = 0
    for seed in range(100):
        chance = random.Random(seed)
        requests = [any_request(chance) for _ in range(12)]
        names = [chance.choice(("root", "anna", "anna", "ben", "ben", "old ben")) for _ in requests]

        one_by_one = [
            apply_entry(alone, [request], [name])[0]
            for request, name in zip(requests, names, strict=True)
        ]

        assert apply_entry(together, requests, names) == one_by_one, seed
        assert together.driver.machine.hash == alone.driver.machine.hash
        refused += sum(result in REFUSED for result in one_by_one)
    assert refused > 100


def test_leased_puts_of_one_user_are_written_in_bulk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    managed = with_users("memory", tmp_path)
    written: list[int] = []
    write = managed.driver.store.write

    def count(rows: list[Any], latest: Any) -> None:
        written.append(len(rows))
        write(rows, latest)

    monkeypatch.setattr(managed.driver.store, "write", count)
    puts = [pb.PutRequest(key=b"a/%d" % n, lease=1 + n % 2) for n in range(100)]

    for name in ("anna", "root"):
        results = apply_entry(managed, puts, [name] * len(puts))
        assert not any(result in REFUSED for result in results)

    assert written == [100, 100]
