"""`troupectl snapshot save`: a backup without etcdctl, from trouped and from etcd, or a reason."""

from __future__ import annotations

import json
import os
import subprocess
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from tests.support.certificates import Authority
from tests.support.member.backup import TROUPECTL, restored, tool
from trouped.etcdpb.rpc_pb2 import SnapshotResponse
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.member import Member, free_port

pytestmark = pytest.mark.e2e


def save(path: Path, *flags: str, **environ: str) -> subprocess.CompletedProcess[str]:
    command = [TROUPECTL, "snapshot", "save", str(path), *flags]
    return subprocess.run(
        command, capture_output=True, text=True, env=os.environ | environ, check=False
    )


@pytest.mark.long
def test_it_is_the_file_that_etcdctl_saves(member: Member, client: Client, tmp_path: Path) -> None:
    client.put(b"big", os.urandom(300_000))
    path = tmp_path / "backup.db"

    ended = save(path, f"--endpoints={member.endpoint}")

    assert ended.stdout.startswith(f"Snapshot saved at {path}\nServer version 3."), ended.stderr
    assert path.stat().st_mode & 0o777 == 0o600
    assert list(tmp_path.iterdir()) == [path]
    subprocess.run([tool("etcdutl"), "snapshot", "status", path], check=True)
    with restored(path, TROUPECTL, tmp_path / "again") as again, Client(again.endpoint) as there:
        assert there.get(b"big") == client.get(b"big")


def test_an_etcd_answers_too(etcd_member: Member, tmp_path: Path) -> None:
    path = tmp_path / "backup.db"

    ended = save(path, ETCDCTL_ENDPOINTS=etcd_member.url)

    assert ended.returncode == 0, ended.stderr
    subprocess.run([tool("etcdutl"), "snapshot", "status", path], check=True)


def test_what_a_script_says_everywhere_does_no_harm(member: Member, tmp_path: Path) -> None:
    """A user where there are none, an endpoint out of a list with spaces, TLS's files for http."""
    ended = save(tmp_path / "backup.db", f"--endpoints= {member.endpoint}", "--user=root:pw")
    authority = str(Authority(tmp_path / "certificates").path)
    plain = save(tmp_path / "plain.db", f"--endpoints={member.url}", ETCDCTL_CACERT=authority)

    assert ended.returncode == 0, ended.stderr
    assert plain.returncode == 0, plain.stderr


def test_etcdctls_global_flags_may_stand_anywhere(member: Member, tmp_path: Path) -> None:
    before = ("--endpoints", member.endpoint, "--dial-timeout=20s", "--insecure-transport")
    command = [TROUPECTL, *before, "snapshot", "--command-timeout", "1m", "save", tmp_path / "a"]

    subprocess.run(command, check=True)
    late = save(
        tmp_path / "b", *before, ETCDCTL_COMMAND_TIMEOUT="1ns", ETCDCTL_DIAL_TIMEOUT="ignored"
    )

    assert (late.returncode, late.stderr) == (1, "Error: context deadline exceeded\n")
    assert [path.name for path in tmp_path.iterdir()] == ["a"]


def test_who_speaks_no_tls_is_told_apart(member: Member, tmp_path: Path) -> None:
    ended = save(tmp_path / "backup.db", f"--endpoints=https://{member.endpoint}")

    assert ended.returncode == 1
    assert "authentication handshake failed" in ended.stderr


@pytest.mark.long
def test_the_clients_port_need_not_serve_pages(tmp_path: Path) -> None:
    member = Member(tmp_path / "member")
    member.flags.append(f"--listen-client-http-urls=http://127.0.0.1:{free_port()}")
    with member:
        ended = save(tmp_path / "backup.db", f"--endpoints={member.endpoint}")

    assert ended.returncode == 0, ended.stderr


@pytest.mark.long
def test_by_tls_as_a_user(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "certificates")
    pair = authority.issue("member")
    member = Member(tmp_path / "member")
    member.client_port, member.peer_port = free_port(), free_port()
    secure = f"https://{member.endpoint}"
    member.flags += [f"--cert-file={pair.cert}", f"--key-file={pair.key}"]
    member.flags += [f"--listen-client-urls={member.url},{secure}"]
    flags = (f"--endpoints={secure}", f"--cacert={authority.path}")
    with member:
        for path, asked in (
            ("user/add", {"name": "root", "password": "a:b"}),
            ("user/grant", {"user": "root", "role": "root"}),
            ("enable", {}),
        ):
            url = f"{member.url}/v3/auth/{path}"
            urllib.request.urlopen(url, json.dumps(asked).encode(), timeout=10).close()

        nobody = save(tmp_path / "none", *flags)
        wrong = save(tmp_path / "none", *flags, "--user=root:b")
        strange = save(tmp_path / "none", f"--endpoints={secure}")
        ended = save(tmp_path / "backup.db", *flags, ETCDCTL_USER="root:a:b")
        apart = save(tmp_path / "apart.db", *flags, "--user=root", "--password", "a:b")

    assert nobody.stderr == "Error: etcdserver: user name is empty\n"
    assert wrong.stderr.startswith("Error: etcdserver: authentication failed")
    assert "certificate verify failed" in strange.stderr
    assert not list(tmp_path.glob("none*"))
    assert apart.returncode == 0, apart.stderr
    assert ended.returncode == 0, ended.stderr


@pytest.fixture
def answers() -> Iterator[tuple[str, list[SnapshotResponse]]]:
    """Where somebody answers a call with the pieces in the list."""
    pieces: list[SnapshotResponse] = []
    handler = grpc.unary_stream_rpc_method_handler(
        lambda request, context: iter(pieces),
        response_serializer=SnapshotResponse.SerializeToString,
    )
    server = grpc.server(ThreadPoolExecutor(1))
    service = grpc.method_handlers_generic_handler(
        "etcdserverpb.Maintenance", {"Snapshot": handler}
    )
    server.add_generic_rpc_handlers((service,))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield f"127.0.0.1:{port}", pieces
    server.stop(None).wait()


def test_what_is_not_whole_leaves_the_backup_before(
    answers: tuple[str, list[SnapshotResponse]], tmp_path: Path
) -> None:
    endpoint, pieces = answers
    path = tmp_path / "backup.db"
    path.write_text("yesterday's")
    pieces += [SnapshotResponse(blob=bytes(100), remaining_bytes=50)]

    short = save(path, f"--endpoints={endpoint}")
    pieces += [SnapshotResponse(blob=bytes(50))]
    damaged = save(path, f"--endpoints={endpoint}")

    assert short.stderr == "Error: snapshot ended 50 bytes early\n"
    assert damaged.stderr == "Error: snapshot is damaged: its checksum is wrong\n"
    assert path.read_text() == "yesterday's"
    assert list(tmp_path.iterdir()) == [path]


def test_mistakes_are_named(tmp_path: Path) -> None:
    port = free_port()

    refused = save(tmp_path / "a", f"--endpoints=127.0.0.1:{port}", "--dial-timeout=1s")
    several = save(tmp_path / "a", f"--endpoints=127.0.0.1:{port},127.0.0.1:{free_port()}")

    assert refused.stderr == f"Error: 127.0.0.1:{port}: Connection refused\n"
    assert "must be requested to one selected node" in several.stderr
    assert {refused.returncode, several.returncode} == {1}
