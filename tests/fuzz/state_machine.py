"""Requests pass the gateway's validation, then go into the state machine, SQLite and the lessor.

An exception in the state machine would stop every member at once, and again at each restart.
Beyond replica.py's checks: every call gets one answer, a retried batch gets its first results, and
a restart loses nothing.
"""

from contextlib import closing
from pathlib import Path
from typing import Any, Final

from tests.fuzz import protobufs
from tests.fuzz.choices import Choices
from tests.fuzz.replica import Replica
from tests.support.api.backend import Caller
from trouped.actors.shared.lease_clocks import ClockFile
from trouped.api.auth.authenticator import Authenticator
from trouped.api.auth.tokens import SimpleTokens
from trouped.api.v3.auth import AuthService
from trouped.api.v3.cluster import ClusterService
from trouped.api.v3.kv import KvService
from trouped.api.v3.lease import LeaseService
from trouped.api.v3.maintenance import MaintenanceService
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.auth.state import ROLE_ROW, USER_ROW, USERS_AND_ROLES
from trouped.kv.batch import Op, decode_batch, encode_batch
from trouped.kv.lease_ops import encode_checkpoints, encode_expiry
from trouped.net.grpc.connection import Method
from trouped.net.grpc.router import build_router
from trouped.policy.lease_expiry import SECOND_NS, Lessor
from trouped.storage.db.leases import load_leases

LEFT_OUT: Final = {"Snapshot", "Defragment", "Hash", "HashKV", "MoveLeader"}
METHODS: Final = {
    method.name: method
    for service in ("KV", "Lease", "Auth", "Cluster", "Maintenance")
    for method in pb.DESCRIPTOR.services_by_name[service].methods
    if method.name not in LEFT_OUT and not (method.client_streaming or method.server_streaming)
}
WEIGHTED: Final = (
    *["Put", "Txn"] * 8,
    *["DeleteRange", "LeaseGrant", "RoleGrantPermission"] * 2,
    *sorted(METHODS),
)
SETUP: Final = (
    ("LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=5)),
    ("Put", pb.PutRequest(key=b"b", lease=1)),
    ("Put", pb.PutRequest(key=b"a", value=protobufs.VALUES[-1])),  # too large a result to be kept
    ("UserAdd", pb.AuthUserAddRequest(name="root", password="secret")),
    ("UserAdd", pb.AuthUserAddRequest(name="u", password="secret")),
    ("RoleAdd", pb.AuthRoleAddRequest(name="r")),
    ("UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root")),
    ("UserGrantRole", pb.AuthUserGrantRoleRequest(user="u", role="r")),
    (
        "RoleGrantPermission",
        pb.AuthRoleGrantPermissionRequest(
            name="r", perm={"permType": "READWRITE", "key": b"a", "range_end": b"c"}
        ),
    ),
    ("AuthEnable", pb.AuthEnableRequest()),
    ("Authenticate", pb.AuthenticateRequest(name="u", password="secret")),
)


class PlainPasswords:
    """Implements api.v3.auth.Hasher without bcrypt's cost."""

    def hash(self, password: str, done: Any, asker: Any) -> None:
        done(password.encode())

    def check(self, password: str, hashed: bytes, done: Any, asker: Any) -> None:
        done(password.encode() == hashed)


def services(replica: Any) -> dict[bytes, Method]:
    """Return the API's methods by path. A call's user is its `certificate_name`."""
    replica.guard = Authenticator(SimpleTokens(300), by_certificate=True)
    by_name = {
        "KV": KvService(replica, max_txn_ops=128, max_request_bytes=3 << 19),
        "Lease": LeaseService(replica, min_ttl=2, on_lost=lambda *_: None),
        "Auth": AuthService(replica, PlainPasswords(), must_stay_on=False),
        "Cluster": ClusterService(replica),
        "Maintenance": MaintenanceService(replica),
    }
    return build_router(by_name)


def run(choices: Choices, folder: Path) -> None:
    with closing(Replica(folder)) as replica:
        methods: Any = {
            path.rpartition(b"/")[2].decode(): m for path, m in services(replica).items()
        }
        calls: list[Caller] = []

        def call(name: str, request: bytes, user: str) -> None:
            calls.append(Caller())
            calls[-1].certificate_name = user
            methods[name].message(calls[-1], request)

        for name, request in SETUP[: choices.pick((0, 3, 3, 9, len(SETUP)))]:
            call(name, request.SerializeToString(), "root")
            replica.settle()
        for _ in choices.repeat(40, least=4):
            for _ in choices.repeat(3, least=1):
                name = choices.pick(WEIGHTED)
                data = protobufs.message(choices, METHODS[name].input_type)
                call(name, data, choices.pick(("root", "root", "u", "")))
            replica.settle()
            _disturb(choices, replica, folder)
        for batch in replica.batches[-8:]:
            _retry(replica, *batch)
        assert all(len(each.outcomes) == 1 for each in calls), "a call was not answered once"
        _check_restart(replica)


def _disturb(choices: Choices, replica: Replica, folder: Path) -> None:
    """Do one of the things that happen between a client's requests."""
    match choices.below(12):
        case 1 | 2 if replica.batches:
            _retry(replica, *choices.pick(replica.batches))
        case 3:
            replica.database.prune()
        case 4:
            _check_restart(replica)
        case 5:
            _run_lessor(choices, replica, folder)
        case 6:
            replica.move_mark()


def _retry(replica: Replica, entry: bytes, first_results: list[Any]) -> None:
    before = replica.contents()
    is_answered = decode_batch(entry).first_id < replica.mark
    for result, first in zip(replica.apply(entry), first_results, strict=True):
        assert result == (None if is_answered else first), "a retry got another result"
    assert replica.contents() == before, "a retry was applied twice"


def _check_restart(replica: Replica) -> None:
    replica.database.restart()
    store = replica.database.store
    state, expected = store.load(), replica.model.store.load()
    assert _replicated(state) == _replicated(expected)
    rows = replica.model.store.auth_rows(USERS_AND_ROLES)
    assert store.auth_rows(USERS_AND_ROLES) == rows
    assert store.auth_rows(USER_ROW) | store.auth_rows(ROLE_ROW) == rows, "a backup loses a row"


def _replicated(state: Any) -> list[Any]:
    return [state.progress, state.members, state.past, state.alarms, state.auth, state.downgrade]


def _run_lessor(choices: Choices, replica: Replica, folder: Path) -> None:
    """Promote a lessor, let time pass, and apply what it proposes."""
    term = replica.database.term
    with closing(ClockFile(folder / "leases")) as clocks:
        clocks.begin(term)
        lessor = Lessor(clocks, checkpoint_ns=SECOND_NS)
        list(lessor.promote([load_leases(replica.database.store)], SECOND_NS, SECOND_NS))
        now = choices.pick((3, 10, 10**8)) * SECOND_NS
        for lease_id in list(lessor.clocks)[: choices.below(3)]:
            lessor.renew(lease_id, now)
        due = lessor.due_revocations(now)
        requests = [encode_expiry(term, clock.id, clock.granted_index) for clock in due]
        requests.append(encode_checkpoints(term, lessor.due_checkpoints(now)))
    ops = bytes([Op.LEASE_EXPIRE] * len(due) + [Op.LEASE_CHECKPOINT])
    replica.apply(encode_batch(0, 0, 0, ops, requests))
