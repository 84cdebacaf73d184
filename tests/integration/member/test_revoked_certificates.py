"""A certificate that is added to a CRL loses its open connections."""

import ssl
from contextlib import closing
from http.client import HTTPSConnection

import grpc
import pytest

from tests.support.certificates import Authority
from tests.support.cluster import Cluster
from tests.support.member.tls import SecureMember
from tests.support.proxy.process import Proxy
from tests.support.supervisor.toys import eventually
from trouped.etcdpb import rpc_pb2 as pb
from trouped.net.tls.tls_socket import TlsSocket
from trouped.pytest_trouped.member import Member

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def connected(port: int, pair) -> closing[HTTPSConnection]:
    context = ssl._create_unverified_context(certfile=pair.cert, keyfile=pair.key)
    context.sslsocket_class = TlsSocket  # or one connection's failure breaks the next read
    link = HTTPSConnection("127.0.0.1", port, timeout=60, context=context)
    link.connect()
    link.auto_open = False
    return closing(link)


def works(link: HTTPSConnection) -> bool:
    try:
        link.request("GET", "/health")
        return b"health" in link.getresponse().read()
    except OSError:
        return False


def assert_only_revoked_clients_are_cut_off(log, port: int, authority: Authority, crl) -> None:
    leaked, other = authority.issue("leaked"), authority.issue("other")
    files = (authority.path, leaked.key, leaked.cert)
    credentials = grpc.ssl_channel_credentials(*(file.read_bytes() for file in files))
    create = pb.WatchRequest(create_request={"key": b"a"}).SerializeToString()
    with (
        connected(port, leaked) as revoked,
        connected(port, other) as kept,
        grpc.secure_channel(f"localhost:{port}", credentials) as channel,
    ):
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([create]), timeout=60)
        next(watch)
        crl.write_bytes(b"")
        eventually(lambda: "no revocation list can be read" in log(), "the CRL is polled")
        assert (works(revoked), works(kept), watch.is_active()) == (True, True, True)

        authority.revoke(crl, leaked)

        assert watch.code() == grpc.StatusCode.UNAVAILABLE
        eventually(lambda: not works(revoked), "the other connection is closed")
        assert works(kept)
    eventually(lambda: f"serial {leaked.serial:x} revoked" in log(), "it is logged")
    assert all("127.0.0.1:" in line for line in log().splitlines() if " revoked" in line)


def test_at_a_member(tmp_path):
    with SecureMember(tmp_path) as member:
        assert_only_revoked_clients_are_cut_off(
            lambda: member.log, member.tls_port, member.authority, member.crl
        )


def test_at_the_proxy(tmp_path):
    authority = Authority(tmp_path / "ca")
    own, crl = authority.issue("proxy"), authority.revoke(tmp_path / "crl")
    flags = [f"--cert-file={own.cert}", f"--key-file={own.key}", f"--client-crl-file={crl}"]
    flags.append(f"--trusted-ca-file={authority.path}")
    with (
        Member(tmp_path / "member") as member,
        Proxy(tmp_path, "grpc-proxy", f"--endpoints={member.endpoint}", *flags) as proxy,
    ):
        port = int(proxy.endpoint.rpartition(":")[2])
        assert_only_revoked_clients_are_cut_off(lambda: str(proxy.lines), port, authority, crl)


def test_between_peers(tmp_path):
    authority = Authority(tmp_path / "ca")
    shared, leaked = authority.issue("member"), authority.issue("leaked")
    crl = authority.revoke(tmp_path / "crl")
    cluster = Cluster(tmp_path, flags=[f"--peer-cert-file={shared.cert}"])  # for https URLs
    *others, victim = cluster.members
    for member in cluster.members:  # the victim does not know that it is revoked
        pair, more = (leaked, []) if member is victim else (shared, [f"--peer-crl-file={crl}"])
        member.flags = [flag for flag in member.flags if "peer-cert-file" not in flag] + more
        member.flags += [f"--peer-cert-file={pair.cert}", f"--peer-key-file={pair.key}"]
        member.flags += [f"--peer-trusted-ca-file={authority.path}"]
    with cluster:
        cluster.client(victim).put(b"key", b"before")

        authority.revoke(crl, leaked)

        cluster.wait_for(lambda: cluster.status(victim).leader == 0, "the victim is cut off")
        put = pb.PutRequest(key=b"key", value=b"after")
        cluster.wait_for(lambda: cluster.client(others[0]).answer(put).ok, "the others serve")
        assert cluster.client(victim).get(b"key", serializable=True) == b"before"
        for member in others:
            assert '"caller":"transport","msg":"closing a connection to a peer"' in member.log
