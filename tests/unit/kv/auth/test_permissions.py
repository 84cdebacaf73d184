"""The state machine's permission checks against a list of the keys that each request touches."""

from contextlib import closing
from random import Random

from tests.support.kv.driver import OPS, SqliteDriver
from tests.support.kv.reference import Reference, operation
from trouped.etcdpb import rpc_pb2 as pb
from trouped.etcdpb.auth_pb2 import Role, User
from trouped.kv.auth.state import NOBODY
from trouped.kv.batch import encode_batch
from trouped.kv.errors import PERMISSION_DENIED, USER_EMPTY

RIGHTS = {
    "root": {"READ": "ABCD", "WRITE": "ABCD"},
    "anna": {"READ": "AC", "WRITE": "ABD"},
    "ben": {"READ": "BCD", "WRITE": "BC"},
}
"""The first letters of the keys that each user may read and write."""


def needs(request, model):
    """Yield each (right, first letter of a key) that a request needs."""
    if isinstance(request, pb.TxnRequest):
        operations = [operation(op)[1] for op in (*request.success, *request.failure)]
        for part in (*request.compare, *operations):
            yield from needs(part, model)
    elif isinstance(request, pb.LeaseRevokeRequest):
        yield from (("WRITE", chr(k[0])) for k, kv in model.keys.items() if kv.lease == request.ID)
    elif not isinstance(request, pb.LeaseGrantRequest):
        writes = isinstance(request, pb.PutRequest | pb.DeleteRangeRequest)
        rights = ["WRITE"] * writes + ["READ"] * (not writes or request.prev_kv)
        first, end = request.key[0], getattr(request, "range_end", b"")
        letters = map(chr, range(first, end[0] if end else first + 1))
        yield from ((right, letter) for letter in letters for right in rights)
        if getattr(request, "lease", 0):
            yield from needs(pb.LeaseRevokeRequest(ID=request.lease), model)


def random_request(chance):
    key, end = (bytes([letter]) for letter in sorted(chance.sample(b"ABCDE", 2)))
    keys = {"key": key, "range_end": chance.choice((b"", end))}
    prev_kv, lease = chance.random() < 0.3, chance.randint(1, 2)
    put = pb.PutRequest(key=key, lease=chance.choice((0, lease, lease)), prev_kv=prev_kv)
    delete = pb.DeleteRangeRequest(**keys, prev_kv=prev_kv)
    ops = [{"request_put": put}] * 2 + [{"request_delete_range": delete}, {"request_range": keys}]
    op = chance.choice([*ops, {"request_txn": {"compare": [keys]}}])
    for _ in range(chance.randint(1, 2)):
        op = {"request_txn": {chance.choice(("success", "failure")): [op]}}
    txn, grant = pb.TxnRequest(**op["request_txn"]), pb.LeaseGrantRequest(ID=lease, TTL=9)
    requests = put, txn, delete, grant, pb.LeaseRevokeRequest(ID=lease)
    return chance.choices(requests, (6, 4, 1, 2, 1))[0]


def enable_authentication(driver):
    driver.store.begin()
    for name, rights in RIGHTS.items():
        role = Role()
        for right, letters in rights.items():
            for one in letters.encode():
                role.keyPermission.add(permType=right, key=bytes([one]), range_end=bytes([one + 1]))
        driver.store.save_auth(f"auth/role/{name}", role.SerializeToString())
        driver.store.save_auth(f"auth/user/{name}", User(roles=[name]).SerializeToString())
    driver.store.save_auth_state(3)
    driver.store.commit()
    driver.machine.reload()


def expected(request, name, model):
    if not name:
        return -USER_EMPTY.number
    if all(letter in RIGHTS[name][right] for right, letter in needs(request, model)):
        return model.apply(request)
    return -PERMISSION_DENIED.number


def test_a_request_is_applied_exactly_if_its_caller_has_every_right_that_it_needs(tmp_path):
    chance, model = Random(1), Reference()
    with closing(SqliteDriver(tmp_path / "db")) as driver:
        enable_authentication(driver)
        for _ in range(300):
            users = chance.choices([*RIGHTS, ""], (3, 6, 4, 1), k=chance.randint(1, 4))
            names = chance.choices(users, k=chance.randint(1, 12))
            requests = [random_request(chance) for _ in names]
            ops = bytes(OPS[type(request).__name__] for request in requests)
            datas = [request.SerializeToString() for request in requests]
            callers = [(name, 1) if name else NOBODY for name in names]

            (applied,) = driver.entries(encode_batch(0, 0, 0, ops, datas, callers))

            for request, name, result in zip(requests, names, applied.results, strict=True):
                assert result == expected(request, name, model), (name, request)
