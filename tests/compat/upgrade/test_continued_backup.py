"""Earlier releases and this one continue and read each other's continuous backup."""

import subprocess
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.compat.upgrade.releases import PEERS, WITH_BACKUP, samples
from tests.compat.upgrade.rolling_upgrade_setup import of_release
from tests.support.backup.checks import restorable_revision, wait_archived
from tests.support.backup.source import restored, state_of
from tests.support.member.v2_client import V2Client
from tests.support.supervisor.toys import eventually
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.cluster import Cluster
from trouped.pytest_trouped.member import Member, trouped_binary
from trouped.storage.archive.catalog import list_chains
from trouped.storage.archive.clock import now_ms
from trouped.storage.archive.directory import DirectoryBucket
from trouped.storage.archive.snapshots import list_snapshots

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def backup(binary, *arguments):
    command = [Path(binary).with_name("troupectl"), "backup", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def lead(cluster, member):
    request = pb.MoveLeaderRequest(targetID=cluster.status(member).header.member_id)
    cluster.client(cluster.leader()).answer(request)
    return cluster.leader() is member


@pytest.mark.parametrize("version", WITH_BACKUP)
def test_released_member_continues_its_released_backup(tmp_path, version):
    folder = tmp_path / "archive"
    bucket, member = DirectoryBucket(folder), Member(tmp_path, name="m1")
    member.flags = [f"--backup-url=file://{folder}", "--backup-interval=100ms"]
    for kind, target in (("backup", folder), ("single", tmp_path)):
        target.mkdir(exist_ok=True)
        subprocess.run(["tar", "xf", samples(version) / f"{kind}.tar.xz", "-C", target], check=True)
    old = restored(bucket, tmp_path, revision=158)
    first = list_chains(bucket)[0].start[0]
    try:
        with Client(member.start().endpoint) as client:
            revision = client.put(b"/new", b"")
        eventually(lambda: restorable_revision(bucket) == revision, "the upload", 60.0)
        eventually(lambda: "archived a snapshot" in member.log, "the v2 keys' snapshot", 60.0)
    finally:
        member.stop()

    assert [(chain.start[0], chain.end[0]) for chain in list_chains(bucket)] == [(first, 189)]
    assert backup(trouped_binary(), "verify", folder).endswith(": OK\n")
    assert restored(bucket, tmp_path, revision=158) == old
    assert restored(bucket, tmp_path, time_ms=now_ms()) == state_of(member.data_dir / "member/db")


@pytest.mark.parametrize("version", PEERS)
def test_leaders_of_both_releases_take_turns_in_one_chain(released, tmp_path, version):
    old, new, folder = released(version), trouped_binary(), tmp_path / "archive"
    bucket, points = DirectoryBucket(folder), []
    flags = [f"--backup-url=file://{folder}", "--backup-interval=100ms"]
    flags += ["--backup-snapshot-interval=2s"]

    def write_as(member):
        cluster.wait_for(lambda: lead(cluster, member), "the transfer")
        client, value = cluster.client(member), b"%d" % len(points)
        client.call(pb.LeaseGrantRequest(TTL=600), pb.LeaseGrantResponse)
        revision = client.put(b"key", value)
        wait_archived(cluster, bucket, revision)
        points.append((revision, datetime.now(UTC).isoformat(), f"key\n{value.decode()}\n"))

    def replace(member, binary):
        member.terminate(30)
        member.binary = binary
        member.spawn()
        member.wait_ready()

    with of_release(Cluster(tmp_path / "cluster", flags=flags), old) as cluster:
        first, second, third = cluster.members
        wait_archived(cluster, bucket)
        write_as(first)
        replace(second, new)
        for member in (second, first, second):
            write_as(member)
        replace(second, old)  # on a database that this release has written
        write_as(second)
        for member in (first, second, third):
            replace(member, new)
        write_as(third)
        count = len(list_snapshots(bucket))
        cluster.wait_for(lambda: len(list_snapshots(bucket)) > count, "another snapshot")
        assert not any("actor crashed" in member.log for member in cluster.members)

    assert len(list_chains(bucket)) == 1
    for binary in (old, new):
        assert backup(binary, "verify", folder).endswith(": OK\n")
        assert backup(binary, "export", folder) == points[-1][2]
    for revision, time, keys in points:
        assert backup(new, "export", folder, f"--to-time={time}") == keys, revision


@pytest.mark.parametrize("version", ["0.8"])
def test_v2_keys_that_an_earlier_release_left_out_get_a_snapshot(released, tmp_path, version):
    old, new, folder = released(version), trouped_binary(), tmp_path / "archive"
    bucket, flags = DirectoryBucket(folder), [f"--backup-url=file://{folder}", "--enable-v2"]

    with of_release(Cluster(tmp_path / "cluster", 1, flags=flags), old) as cluster:
        (member,) = cluster.members
        for number, binary in enumerate((old, new)):
            member.binary = binary
            member.restart()
            with V2Client(member.endpoint) as client:
                client.put(f"/key{number}", value="kept")
            wait_archived(cluster, bucket, cluster.client(member).put(b"key", b"%d" % number))
        assert member.terminate(30) == 0

    state = restored(bucket, tmp_path)
    assert state == state_of(member.data_dir / "member/db")
    assert len(state[3][1]) == 2
    assert len(list_chains(bucket)) == 1
