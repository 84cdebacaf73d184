"""With --initial-root-password-file, no client is served before authentication is on."""

import subprocess
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.member.backup import tool
from tests.support.supervisor.toys import eventually
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.member import Member
from trouped.supervisor.local.member import MemberError

pytestmark = [pytest.mark.e2e, pytest.mark.long]
EARLY_REQUESTS = [
    ("POST", "/v3/kv/put", '{"key": "YQ=="}'),
    ("PUT", "/v2/keys/a?value=1", ""),
    ("GET", "/debug/actors.json", ""),
]


@pytest.fixture
def flag(tmp_path: Path) -> str:
    (tmp_path / "password").write_text("sesame\n")
    return f"--initial-root-password-file={tmp_path}/password"


def etcdctl(member: Member, command: str) -> None:
    options = [f"--endpoints={member.endpoint}", "--dial-timeout=60s", "--command-timeout=60s"]
    subprocess.run([tool("etcdctl"), *options, *command.split()], check=True)


def is_open(member: Member) -> bool:
    with Client(member.endpoint) as client:
        answer = client.answer(pb.PutRequest(key=b"a"))
    assert answer.ok or "user name is empty" in answer.text
    return answer.ok


@pytest.mark.slow
def test_early_clients_are_refused_and_each_wait_is_logged(tmp_path: Path, flag: str) -> None:
    cluster = Cluster(tmp_path, flags=[flag, "--enable-v2"])
    first, second, third = cluster.members
    with ExitStack() as stack:
        for member in cluster.members:
            stack.callback(member.close)
        cluster._assign_ports()
        first.spawn()
        eventually(lambda: "waiting for a leader" in first.log, "it waits for a leader", 60)
        links = [HTTPConnection(first.endpoint, timeout=60) for _ in EARLY_REQUESTS]
        for link, request in zip(links, EARLY_REQUESTS, strict=True):
            stack.enter_context(closing(link)).request(*request)

        second.start()

        assert [link.getresponse().status for link in links] == [400, 401, 401]
        etcdctl(first, "--user=root:sesame put a 1")  # a quorum of the founders is enough
        third.start()
        for member in cluster.members:
            assert not is_open(member)
            etcdctl(member, "--user=root:sesame put a 1")
            assert "sesame" not in member.log


@pytest.mark.parametrize("steps_done", [0, 1, 2])
def test_an_interrupted_setup_resumes_and_cannot_be_undone(
    tmp_path: Path, flag: str, steps_done: int, capfd
) -> None:
    with Member(tmp_path) as member:
        for command in ["user add root:sesame", "user grant-role root root"][:steps_done]:
            etcdctl(member, command)
        member.flags = [*member.flags, flag, "--audit-log=stdout"]

        assert not is_open(member.restart())
        eventually(lambda: "InitialRootCreated" in member.log, "it is audited")

        with pytest.raises(subprocess.CalledProcessError):
            etcdctl(member, "--user=root:sesame auth disable")
        assert "--initial-root-password-file" in capfd.readouterr().err
        assert not is_open(member)


@pytest.mark.parametrize("has_root", [False, True])
def test_a_store_with_other_users_accepts_no_client(tmp_path: Path, flag: str, has_root) -> None:
    with Member(tmp_path / "member") as member:
        etcdctl(member, "user add anna:sesame")
        for command in ("user add root:sesame", "user grant-role root root") if has_root else ():
            etcdctl(member, command)
        member.stop()
        member.flags = [*member.flags, flag]
        member.spawn()

        eventually(lambda: "--initial-root-password-file has no effect" in member.log, "it logs")
        with Client(member.endpoint) as client:
            assert not client.answer(pb.RangeRequest(key=b"a"), timeout=1.0).ok


def test_a_missing_file_stops_only_what_needs_it(tmp_path: Path, flag: str) -> None:
    password = tmp_path / "password"
    hidden = password.rename(tmp_path / "hidden")
    with (
        closing(Member(tmp_path / "founder", flags=[flag])) as founder,
        pytest.raises(MemberError, match=r"(?s)exited with 1.*cannot use --initial-root"),
    ):
        founder.start()

    with Member(tmp_path) as member:
        member.stop()
        member.flags = [*member.flags, flag]
        member.spawn()
        with closing(HTTPConnection(member.endpoint, timeout=60)) as early:
            eventually(lambda: "cannot use --initial-root" in member.log, "it logs why", 60)
            early.request(*EARLY_REQUESTS[0])
            hidden.rename(password)
            assert early.getresponse().status == 400

        password.unlink()
        assert not is_open(member.restart())
        etcdctl(member, "--user=root:sesame put a 1")
