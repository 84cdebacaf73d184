"""Open calls end with their user or its password, even at a member that misses the change."""

import json
import ssl
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPSConnection
from queue import SimpleQueue

import grpc
import pytest

from tests.support.certificates import Authority
from tests.support.cluster import Cluster
from tests.support.cluster_faults.snapshots import installed, write_until_compacted
from tests.support.proxy.process import Proxy
from tests.support.websocket import WebSocketClient
from trouped.etcdpb import rpc_pb2 as pb
from trouped.etcdpb.election_pb2 import CampaignRequest, LeaderRequest
from trouped.etcdpb.lock_pb2 import LockRequest
from trouped.kv.errors import AUTH_OLD_REVISION, INVALID_AUTH_TOKEN, PERMISSION_DENIED
from trouped.net.grpc.rpcs import RPCS
from trouped.pytest_trouped.member import free_port

pytestmark = pytest.mark.e2e

PATIENCE = 60.0
FLAGS = [
    "--bcrypt-cost=4",
    "--enable-faults",
    "--snapshot-count=20",
    "--snapshot-catchup-entries=5",
]
SMALL_WINDOW = [("grpc.http2.bdp_probe", 0)]
WATCH = pb.WatchRequest(create_request={"key": b"secret"})
JSON_WATCH = json.dumps({"create_request": {"key": "c2VjcmV0"}})


class Caller:
    """Makes gRPC calls with one credential."""

    def __init__(self, stack, channel, token=""):
        self._stack, self._channel = stack, stack.enter_context(channel)
        self._options = {"timeout": PATIENCE, "metadata": [("token", token)] if token else []}

    def begin(self, name, request):
        rpc, data = RPCS[name], request.SerializeToString()
        types = {"response_deserializer": rpc.signature.response.FromString}
        path = rpc.path.decode()
        if rpc.signature.streams_requests:
            requests = SimpleQueue()
            requests.put(data)
            self._stack.callback(requests.put, None)
            stub = self._channel.stream_stream(path, **types)
            return stub(iter(requests.get, None), **self._options)
        if rpc.signature.streams_responses:
            return self._channel.unary_stream(path, **types)(data, **self._options)
        return self._channel.unary_unary(path, **types).future(data, **self._options)

    def ask(self, name, /, **fields):
        return self.begin(name, RPCS[name].signature.request(**fields)).result()

    def add_user(self, name, *, has_password=True):
        options = {"no_password": not has_password}
        self.ask("Auth/UserAdd", name=name, password="secret" * has_password, options=options)
        self.ask("Auth/UserGrantRole", user=name, role="root")

    def log_in(self, name):
        return self.ask("Auth/Authenticate", name=name, password="secret").token


def open_calls(caller, root, *, with_large):
    """Return one call of each kind, once all have been authorized."""
    lease = caller.ask("Lease/LeaseGrant", TTL=600).ID
    streams = {
        "Watch/Watch": WATCH,
        "Lease/LeaseKeepAlive": pb.LeaseKeepAliveRequest(ID=lease),
        "Election/Observe": LeaderRequest(name=b"office"),
    }
    if with_large:
        streams["KV/RangeStream"] = pb.RangeRequest(key=b"large/", range_end=b"large0")
        streams["Maintenance/Snapshot"] = pb.SnapshotRequest()
    calls = {name: caller.begin(name, request) for name, request in streams.items()}
    for call in calls.values():
        next(call)
    for name, kind in (("Lock/Lock", LockRequest), ("Election/Campaign", CampaignRequest)):
        lease = caller.ask("Lease/LeaseGrant", TTL=600).ID
        queued = pb.WatchRequest(create_request={"key": b"office/%x" % lease, "start_revision": 1})
        calls[name] = caller.begin(name, kind(name=b"office", lease=lease))
        assert next(one for one in root.begin("Watch/Watch", queued) if one.events)
    return calls


def ending(name, call):
    """Read a call to its end, and return its error."""
    with pytest.raises(grpc.RpcError):
        list(call) if RPCS[name].signature.streams_responses else call.result()
    return call.code(), call.details()


def due_ending(name, *, is_deleted):
    if is_deleted:
        return grpc.StatusCode.PERMISSION_DENIED, PERMISSION_DENIED.text
    code = grpc.StatusCode.UNAUTHENTICATED if RPCS[name].waits else grpc.StatusCode.UNAVAILABLE
    return code, INVALID_AUTH_TOKEN.text


def token_flag(folder, kind):
    (folder / "key").write_text(32 * "k")
    return f"--auth-token={kind}" + f",priv-key={folder}/key,sign-method=HS256" * (kind == "jwt")


def http_stream(stack, link, path, body=None, token=""):
    stack.enter_context(closing(link))
    link.request("POST" if body else "GET", path, body, {"Authorization": token} if token else {})
    response = stack.enter_context(link.getresponse())
    assert (response.status, bool(response.readline())) == (200, True)
    return response


@pytest.mark.long
@pytest.mark.parametrize(
    ("is_deleted", "by_snapshot", "tokens"),
    [(True, False, "jwt"), (True, True, "simple"), (False, False, "simple"), (False, True, "jwt")],
)
def test_calls_end_with_their_user_or_its_password(tmp_path, is_deleted, by_snapshot, tokens):
    authority, tls_port = Authority(tmp_path / "certificates"), free_port()
    server, pair = authority.issue("server"), authority.issue("cert")
    files = [path.read_bytes() for path in (authority.path, pair.key, pair.cert)]
    context = ssl.create_default_context(cafile=authority.path)
    context.load_cert_chain(pair.cert, pair.key)
    flags = [*FLAGS, token_flag(tmp_path, tokens)]
    with Cluster(tmp_path, flags=flags) as cluster, ExitStack() as stack:
        leader, member = cluster.leader(), cluster.followers()[0]
        member.flags += [
            f"--listen-client-urls={member.url},https://127.0.0.1:{tls_port}",
            *(f"--cert-file={server.cert}", f"--key-file={server.key}"),
            *(f"--trusted-ca-file={authority.path}", "--client-cert-auth"),
        ]
        member.restart()
        proxy = Proxy(tmp_path, "grpc-proxy", f"--endpoints={member.endpoint}")
        stack.enter_context(proxy)

        def caller(target, token=""):
            return Caller(stack, grpc.insecure_channel(target.endpoint, SMALL_WINDOW), token)

        anyone = caller(leader)
        for number in range(60):
            anyone.ask("KV/Put", key=b"large/%d" % number, value=bytes(200_000))
        for name in ("root", "anna", "other", "cert"):
            anyone.add_user(name, has_password=name != "cert")
        anyone.ask("Auth/AuthEnable")
        root, token = caller(leader, anyone.log_in("root")), anyone.log_in("anna")
        root.ask("Election/Campaign", name=b"office")
        credentials = grpc.ssl_channel_credentials(*files)
        secure = grpc.secure_channel(f"localhost:{tls_port}", credentials, SMALL_WINDOW)
        calls = {
            "token": open_calls(caller(member, token), root, with_large=True),
            "certificate": open_calls(Caller(stack, secure), root, with_large=False),
            "proxy": open_calls(caller(proxy, token), root, with_large=False),
        }
        other = anyone.log_in("other")
        kept = [caller(target, other).begin("Watch/Watch", WATCH) for target in (member, proxy)]
        assert all(next(watch).created for watch in kept)
        plain = HTTPConnection(member.endpoint, timeout=PATIENCE)
        json_watch = http_stream(stack, plain, "/v3/watch", JSON_WATCH, token)
        certified = HTTPSConnection("localhost", tls_port, timeout=PATIENCE, context=context)
        credential = "" if is_deleted else token
        debug = http_stream(stack, certified, "/debug/actors/events?stream", token=credential)
        socket = WebSocketClient(member.endpoint, "/v3/watch", (), "Bearer", token)
        stack.enter_context(socket).send(JSON_WATCH)
        assert "created" in socket.message()

        def change_users():
            for name in ("anna", "cert"):
                if is_deleted:
                    root.ask("Auth/UserDelete", name=name)
                    root.add_user(name, has_password=name != "cert")
                else:
                    root.ask("Auth/UserChangePassword", name=name, password="secret")

        if by_snapshot:
            member.faults.cut(seconds=PATIENCE)
            change_users()
            write_until_compacted(cluster, member, lambda: root.ask("KV/Put", key=b"other"))
            member.faults.mend()
            cluster.wait_for(lambda: installed(member) > 0, "the snapshot")
        else:
            with cluster.frozen(member, "gateway-0"):
                change_users()
                root.ask("KV/Put", key=b"secret", value=b"afterwards")

        if not is_deleted:
            kept.append(calls.pop("certificate")["Watch/Watch"])
        for way, opened in calls.items():
            endings = {name: ending(name, call) for name, call in opened.items()}
            assert endings == {one: due_ending(one, is_deleted=is_deleted) for one in opened}, way
        _, text = due_ending("Watch/Watch", is_deleted=is_deleted)
        assert json.loads(json_watch.read())["error"]["message"] == text
        assert text in socket.message()
        assert sum(1 for _ in zip(debug, range(200), strict=False)) < 200
        root.ask("KV/Put", key=b"secret", value=b"afterwards")
        assert all(next(watch).events for watch in kept)


def test_an_idle_gateway_notices_a_deletion(tmp_path):
    with Cluster(tmp_path, 1, flags=["--bcrypt-cost=4"]) as cluster, ExitStack() as stack:
        (endpoint,) = cluster.endpoints
        anyone = Caller(stack, grpc.insecure_channel(endpoint))
        for name in ("root", "anna"):
            anyone.add_user(name)
        anyone.ask("Auth/AuthEnable")
        root, anna = (
            Caller(stack, grpc.insecure_channel(endpoint), anyone.log_in(name))
            for name in ("root", "anna")
        )
        watch = anna.begin("Watch/Watch", WATCH)
        assert next(watch).created

        root.ask("Auth/UserDelete", name="anna")

        assert ending("Watch/Watch", watch) == due_ending("Watch/Watch", is_deleted=True)


@pytest.mark.parametrize("tokens", ["simple", "jwt"])
def test_a_resuming_watch_is_not_refused_if_a_change_overtakes_its_login(tmp_path, tokens):
    flags = ["--bcrypt-cost=4", token_flag(tmp_path, tokens)]
    with Cluster(tmp_path, 1, flags=flags) as cluster, ExitStack() as stack:
        (endpoint,) = cluster.endpoints
        anyone = Caller(stack, grpc.insecure_channel(endpoint))
        anyone.add_user("root")
        anyone.ask("Auth/AuthEnable")
        old = Caller(stack, grpc.insecure_channel(endpoint), anyone.log_in("root"))
        old.ask("Auth/UserChangePassword", name="root", password="secret")

        resume = pb.WatchRequest(create_request={"key": b"secret", "start_revision": 1})
        found = ending("Watch/Watch", old.begin("Watch/Watch", resume))

        assert found == due_ending("Watch/Watch", is_deleted=False)
        assert next(old.begin("Watch/Watch", WATCH)).canceled
        for token in ("junk", "junk.1", "a.b.c", anyone.log_in("root")[1:]):
            made_up = Caller(stack, grpc.insecure_channel(endpoint), token)
            refusal = next(made_up.begin("Watch/Watch", resume))
            assert refusal.cancel_reason.endswith(INVALID_AUTH_TOKEN.text)


@pytest.mark.long
@pytest.mark.parametrize("tokens", ["simple", "jwt"])
def test_a_member_that_is_behind_proposes_nothing_for_an_old_password(tmp_path, tokens):
    flags = [*FLAGS, token_flag(tmp_path, tokens)]
    with Cluster(tmp_path, flags=flags) as cluster, ExitStack() as stack:
        leader, member = cluster.leader(), cluster.followers()[0]
        anyone = Caller(stack, grpc.insecure_channel(leader.endpoint))
        anyone.add_user("root")
        anyone.ask("Auth/AuthEnable")
        token = anyone.log_in("root")
        root, old = (
            Caller(stack, grpc.insecure_channel(one.endpoint), token) for one in (leader, member)
        )
        old.ask("Lease/LeaseGrant", ID=7, TTL=600)
        requests = {
            "Auth/UserChangePassword": pb.AuthUserChangePasswordRequest(name="root"),
            "Lease/LeaseRevoke": pb.LeaseRevokeRequest(ID=7),
            "KV/Put": pb.PutRequest(key=b"key"),
        }

        with cluster.frozen(member, "applier"):
            root.ask("Auth/UserChangePassword", name="root", password="new")
            calls = {name: old.begin(name, request) for name, request in requests.items()}
            old.ask("KV/Range", key=b"key", serializable=True)  # the others have arrived

        due = AUTH_OLD_REVISION if tokens == "jwt" else INVALID_AUTH_TOKEN
        endings = {name: ending(name, call)[1] for name, call in calls.items()}
        assert endings == dict.fromkeys(calls, due.text)
