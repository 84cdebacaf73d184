"""Messages are described and matched by what they carry, and secrets stay hidden."""

import random

import msgpack
import pytest

from trouped.actors.messages import (
    Applied,
    Apply,
    Grant,
    LeaseAsk,
    LeaseFacts,
    PeerMessages,
    PeerReceived,
    Propose,
    SendSnapshot,
    SnapshotReceived,
)
from trouped.actors.peering.codec import encode_peer
from trouped.actors.runtime.decoding import Action, ClientCall
from trouped.actors.runtime.matching import PUTS_KEPT, LeasedKeys, Match, matches_payload
from trouped.actors.runtime.summaries import branches, summary
from trouped.actors.snapshotter.peer_messages import Offer, encode
from trouped.base.detail import Detail
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.batch import Op, encode_batch
from trouped.kv.lease_ops import LEASE_OPS, encode_checkpoints, encode_expiry
from trouped.kv.v2.request import V2Request, Verb, encode_request
from trouped.net.grpc.rpcs import RPCS
from trouped.raft.messages import MsgApp, MsgHeartbeat, MsgSnap
from trouped.raft.state import Entry, Snapshot, SnapshotMetadata
from trouped.transport.peers.lanes import Lane


def put(key=b"/config/a", value=b"blue"):
    return Op.PUT, pb.PutRequest(key=key, value=value).SerializeToString()


def batch(*requests):
    ops, bodies = zip(*requests, strict=True)
    return encode_batch(7, 1, 1, bytes(ops), bodies, [("alice", 1)] * len(ops))


def apply(*requests):
    return Apply(41, 41, [2], [0], [batch(*requests)])


APPEND = MsgApp(1, 0xB, 2, 2, 40, (Entry(2, 41, batch(put())),), 40)
RELAYED = PeerReceived(
    [0xB, 0xC], [1, 0], [encode_peer(APPEND), encode_peer(MsgHeartbeat(1, 0xC, 2))]
)
LEASED = Op.PUT, pb.PutRequest(key=b"/locks/a", value=b"1", lease=0xAB).SerializeToString()
REVOKE = Op.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=0xAB).SerializeToString()
EXPIRE = Op.LEASE_EXPIRE, encode_expiry(2, 0xAB, 5)
CHECKPOINT = Op.LEASE_CHECKPOINT, encode_checkpoints(2, [(0xAB, 5, 60)])
SNAP = encode_peer(MsgSnap(0xB, 1, 2, Snapshot(b"", SnapshotMetadata(90, 2))))
TXN = pb.TxnRequest(
    compare=[{"key": b"a"}],
    success=[{"request_put": {"key": b"b", "value": b"1"}}],
    failure=[{"request_delete_range": {"key": b"c", "range_end": b"e"}}],
).SerializeToString()


def test_each_level_of_detail_adds_to_the_summary():
    assert [summary(apply(put()), detail) for detail in Detail] == [
        "Apply 41: put",
        "Apply 41: put /config/a",
        "Apply 41: put /config/a = blue",
    ]


@pytest.mark.parametrize(
    ("message", "text"),
    [
        (APPEND, "MsgApp 41 (term 2, commit 40): put /config/a = blue"),
        (apply((Op.TXN, TXN)), "Apply 41: if version(a) = 0, then put b = 1, else del c to e"),
        (
            apply((Op.V2, encode_request(V2Request(Verb.SET, b"/k", 1, b"v")))),
            "Apply 41: v2 set /k = v",
        ),
        (apply(put(b"\x1b[2J\n", b"\xff")), r"Apply 41: put \x1b[2J\n = \xff"),
        (Apply(2, 1, [1, 1], [0, 1], [b"", b"http://a:secret@b"]), "Apply 1-2: change_members"),
        (Apply(1, 1, [1], [0], [b"\xc1"]), "Apply 1: malformed entry"),
        (
            Applied(5, 3, [], [[1, b"k", 0, 0, 0, 0, b""]]),
            "Applied (index 5, revision 3): del k",
        ),
        (PeerReceived([1], [Lane.SNAPSHOT], [b"secret"]), "PeerReceived: snapshot traffic"),
        (
            PeerReceived([1], [Lane.SNAPSHOT], [encode(Offer(1, 9, b"sum", SNAP))]),
            "PeerReceived: MsgSnap (term 2, index 90)",
        ),
        (SendSnapshot(0xB, SNAP), "SendSnapshot (to b, index 90)"),
        (SnapshotReceived(SNAP), "SnapshotReceived (index 90)"),
        (apply(LEASED, REVOKE), "Apply 41: put /locks/a = 1 (lease ab), lease_revoke ab"),
        (apply(CHECKPOINT, EXPIRE), "Apply 41: lease_checkpoint ab, lease_expire ab"),
        (ClientCall(RPCS["Lease/LeaseRevoke"], REVOKE[1]), "LeaseRevoke: lease_revoke ab"),
        (LeaseFacts(5, b"\1", [0xAB], [60], [5]), "LeaseFacts (index 5): granted ab"),
        (LeaseAsk("gateway-0", [1], [0xAB], b"\1"), "LeaseAsk: renew ab"),
        (Grant(2, 1, 123456789), "Grant (term 2, leading)"),
    ],
)
def test_summary(message, text):
    assert summary(message, Detail.VALUES) == text


def test_a_long_batch_is_cut_but_shows_the_key_of_its_breakpoint():
    message = apply(*[put(b"other")] * 100, put())
    focus = Match(prefix=b"/config/").focus(message)

    assert summary(message, Detail.KEYS) == f"Apply 41: {'put other, ' * 8}and more"
    assert summary(message, Detail.KEYS, focus) == "Apply 41: put /config/a, and more"


@pytest.mark.parametrize(
    "op", sorted(set(Op) - {Op.PUT, Op.DELETE_RANGE, Op.TXN, Op.V2} - LEASE_OPS)
)
def test_requests_that_are_not_about_keys_or_leases_are_only_named(op):
    assert summary(apply((op, put(b"secret")[1])), Detail.VALUES) == f"Apply 41: {op.name.lower()}"


def test_compared_values_and_leases_are_hidden_like_values_and_keys():
    txn = pb.TxnRequest(compare=[{"key": b"a", "target": "VALUE", "value": b"secret"}])
    message = apply((Op.TXN, txn.SerializeToString()), REVOKE)

    assert [summary(message, detail) for detail in Detail] == [
        "Apply 41: if, lease_revoke",
        "Apply 41: if value(a) = <hidden>, lease_revoke ab",
        "Apply 41: if value(a) = secret, lease_revoke ab",
    ]


@pytest.mark.parametrize(
    ("result", "text"),
    [
        ((3, pb.TxnResponse(succeeded=True).SerializeToString()), "true, took then"),
        ((3, pb.TxnResponse(responses=[{}]).SerializeToString()), "false, took else"),
        (3, "false, took else"),
        (-4, "refused, took no branch"),
        ((3, 2), "branch unknown, because the response is large"),
        (None, "a duplicate, not applied again"),
    ],
)
def test_the_result_of_a_transaction_tells_its_branch(result, text):
    found = branches(batch(put(), (Op.TXN, TXN)), [2, result], Detail.KEYS)

    assert list(found) == [f"if version(a) = 0: {text}"]


@pytest.mark.parametrize("end", [REVOKE, EXPIRE])
def test_a_prefix_matches_the_end_of_a_lease_whose_put_is_not_applied_yet(end, tmp_path):
    match, message = Match.of({"prefix": "/locks/"}, tmp_path), apply(*[put()] * 20, end)
    assert not match.matches("", message)

    assert match.matches("", apply(LEASED))

    assert match.matches("", message)
    assert summary(message, Detail.KEYS, match.focus(message)).endswith("(key /locks/a), and more")
    assert match == Match(prefix=b"/locks/")
    assert match.matches("", apply(put(b"/locks/a")))
    assert not match.matches("", message)


def test_a_login_is_only_named():
    login = pb.AuthenticateRequest(name="root", password="secret").SerializeToString()

    assert summary(ClientCall(RPCS["Auth/Authenticate"], login), Detail.VALUES) == "Authenticate"


def test_no_damaged_entry_or_call_makes_decoding_fail():
    chance, whole = (
        random.Random(1),
        batch(put(), REVOKE, EXPIRE, CHECKPOINT, (Op.TXN, TXN), (Op.V2, b"\x92\x01\x05")),
    )
    for _ in range(3000):
        data = bytearray(whole)
        data[chance.randrange(len(data))] = chance.randrange(256)
        call = ClientCall(chance.choice(list(RPCS.values())), chance.choice((TXN, b"", b"\xff")))
        for message in Propose(7, 1, 3, bytes(data)), call:
            assert summary(message, Detail.VALUES).isprintable()
            assert Match(prefix=b"z").matches("", message) in (True, False)


@pytest.mark.parametrize(
    ("match", "sender", "message", "matches"),
    [
        (Match("Apply", "raft-node", b"/config/"), "raft-node", apply(put()), True),
        (Match("Apply", "lessor"), "raft-node", apply(put()), False),
        (Match(prefix=b"blue"), "raft-node", apply(put()), False),
        (Match(prefix=b"d"), "raft-node", apply((Op.TXN, TXN)), True),
        (Match(prefix=b"e"), "raft-node", apply((Op.TXN, TXN)), False),
        (Match("MsgApp", "b", b"/config/"), "transport", RELAYED, True),
        (Match("MsgApp", "c"), "transport", RELAYED, False),
        (Match("MsgHeartbeat", prefix=b"/config/"), "transport", RELAYED, False),
        (Match(sender="b"), "raft-node", PeerMessages([0xB], [1], [encode_peer(APPEND)]), False),
        (Match("Put", "clients", b"/c"), "clients", ClientCall(RPCS["KV/Put"], put()[1]), True),
    ],
)
def test_match(match, sender, message, matches):
    assert match.matches(sender, message) is matches
    assert Match.of(match.options()) == match


def test_msgsnap_selects_snapshot_traffic_only():
    assert matches_payload({"type": "MsgSnap"}, Lane.SNAPSHOT, b"chunk")
    assert not matches_payload({"type": "MsgSnap"}, Lane.APPEND, encode_peer(APPEND))


@pytest.mark.parametrize(
    ("lease", "text"),
    [
        (-(1 << 63), "lease_expire"),
        ((1 << 63) - 1, "lease_expire"),
        (1 << 63, "malformed entry"),
        ("7", "malformed entry"),
    ],
)
def test_an_expiry_needs_a_lease_id_of_64_bits(lease, text):
    expiry = Op.LEASE_EXPIRE, msgpack.packb([2, lease, 5])

    assert summary(apply(expiry), Detail.NONE) == f"Apply 41: {text}"


def test_a_comparison_of_an_unknown_kind_shows_its_key():
    compares = [{"key": b"a", "target": 9}, {"key": b"b", "result": 9}]
    txn = Op.TXN, pb.TxnRequest(compare=compares).SerializeToString()

    assert summary(apply(txn), Detail.KEYS) == "Apply 41: if a, if b"


def test_only_the_latest_puts_with_a_lease_are_remembered(tmp_path):
    keys = LeasedKeys(tmp_path, b"/")
    leases = range(1, PUTS_KEPT + 2)
    keys.deleted_by([Action("put", b"/%d" % lease, lease=lease) for lease in leases])
    keys.deleted_by([Action("del", b"/3"), Action("put", b"/4"), Action("get", b"/5")])

    ends = [Action("lease_revoke", lease=lease) for lease in range(1, 6)]
    assert keys.deleted_by(ends) == {2: b"/2", 5: b"/5"}
