"""A follower that has fallen behind catches up from the Raft log on disk, or from a snapshot."""

import math
import os
import shutil
import time
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import chain, repeat
from pathlib import Path

import pytest
from google.protobuf.message import Message

from benchmarks.load.generator import LoadResult, Options, load, running
from benchmarks.load.latency import percentile
from benchmarks.servers import background, procfs
from tests.compat.differential.auth.calls import Player, Step
from tests.support import effort
from tests.support.cluster import Cluster
from tests.support.cluster_faults.snapshots import (
    VALUE_BYTES,
    fill,
    installed,
    write_until_compacted,
)
from tests.support.cluster_faults.timing import FAST
from tests.support.figures import Figure
from tests.support.member.patched import patched_trouped
from tests.support.volumes import tmpfs
from trouped.etcdpb import rpc_pb2 as pb
from trouped.etcdpb.auth_pb2 import Permission
from trouped.pytest_trouped.cluster import ClusterMember
from trouped.storage.db.database import open_writer

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

RATE = 2_000  # puts a second, on a schedule
RATE_CALM = 300  # for tests that do not measure latency
IN_FLIGHT = 500
KEYS_MAX = 20_000  # of the schedule: the generator builds every request beforehand
SLOWER_MAX = 3.0  # the allowed growth of the leader's p99 during the transfer
# A disk quota makes writes fail while the volume reports ample space.
HIDES_THE_LIMIT = """
import os
real = os.statvfs
os.statvfs = lambda path: os.statvfs_result((*real(path)[:2], *[1 << 30] * 3, *real(path)[5:]))
"""


@dataclass(frozen=True)
class CatchUp:
    """Catch-up measurements in seconds. `ready` runs from process start to its first response."""

    ready: float
    caught_up: float
    p99_before: float
    p99_during: float

    def __str__(self) -> str:
        return (
            f"ready after {self.ready:.2f} s, caught up after {self.caught_up:.2f} s; p99 of the "
            f"leader {self.p99_before * 1e3:.1f} ms before, {self.p99_during * 1e3:.1f} ms during"
        )


def p99(result: LoadResult, begin: float, end: float, rate: int) -> float:
    """Return the p99 latency, or NaN (which misses every target) if the load missed its rate."""
    chosen = result.latencies(begin, end)
    kept = bool(chosen) and len(chosen) > rate * (end - begin) / 2
    return percentile(chosen, 99) if kept else math.nan


def catch_up(
    cluster: Cluster, puts: int, before: float, during: float, rate: int = RATE
) -> CatchUp:
    """Write while a follower is down, then measure its catch-up under a fixed-rate load.

    The load starts once the members are at rest. It runs for `before` seconds without the follower
    and for `during` seconds with it.
    """
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    follower.kill()
    sizes = chain([puts], repeat(puts // 20))
    write_until_compacted(cluster, follower, lambda: fill(leader, next(sizes)))
    others = cluster.others(follower)
    background.wait(lambda: sum(procfs.cpu_seconds(member.process.pid) for member in others))
    goal = cluster.status(leader).raftIndex
    options = Options(
        op="put",
        in_flight=IN_FLIGHT,
        rate=rate,
        seconds=before + during,
        keys=min(puts, KEYS_MAX),
        value_bytes=VALUE_BYTES,
    )
    with running(leader.endpoint, options) as run:
        time.sleep(max(run.started + before - time.monotonic(), 0.0))
        spawned = time.monotonic()
        follower.spawn()

        def applied() -> bool:
            status = cluster.status(follower, 0.2)
            return status is not None and status.raftAppliedIndex >= goal

        cluster.wait_for(lambda: cluster.status(follower, 0.2) is not None, "it answers")
        ready = time.monotonic()
        cluster.wait_for(applied, f"index {goal}", 120.0)
        done = time.monotonic()
    assert run.result is not None
    assert not run.result.errors
    return CatchUp(
        ready - spawned,
        done - spawned,
        p99(run.result, run.started, spawned, rate),
        p99(
            run.result, spawned, min(max(done, spawned + 0.5), run.started + before + during), rate
        ),
    )


def check_permissions_arrive_with_the_snapshot(cluster: Cluster, follower: ClusterMember) -> None:
    """Check that permission changes made while a follower is down reach it in the snapshot."""
    ours, theirs = pb.RangeRequest(key=b"ours"), pb.RangeRequest(key=b"theirs")
    with Player(cluster.leader().endpoint) as there, Player(follower.endpoint) as here:

        def does(user_token: str, *requests: Message) -> None:
            for request in requests:
                told = there.play(Step.of(user_token, request))
                assert told.startswith("header"), f"{request}: {told}"

        for name in "root", "anna", "bert":
            does("-", pb.AuthUserAddRequest(name=name, password="secret"))
        for name in "ours", "theirs":
            perm = Permission(key=name.encode())
            does("-", pb.AuthRoleAddRequest(name=name))
            does("-", pb.AuthRoleGrantPermissionRequest(name=name, perm=perm))
        does(
            "-",
            pb.AuthUserGrantRoleRequest(user="root", role="root"),
            pb.AuthUserGrantRoleRequest(user="anna", role="theirs"),
            pb.AuthEnableRequest(),
        )
        for name in "root", "anna", "bert":
            does(f"#{name}", pb.AuthenticateRequest(name=name, password="secret"))
        snapshots = installed(follower)
        follower.kill()
        does(
            "#root",
            pb.AuthUserRevokeRoleRequest(name="anna", role="theirs"),
            pb.AuthUserGrantRoleRequest(user="anna", role="ours"),
            pb.AuthUserDeleteRequest(name="bert"),
            *[pb.PutRequest(key=b"ours", value=b"%d" % number) for number in range(520)],
        )
        more = [pb.PutRequest(key=b"more")] * 20
        write_until_compacted(cluster, follower, lambda: does("#root", *more))

        follower.spawn()
        cluster.wait_for(lambda: installed(follower) > snapshots, "it has another snapshot")
        here.tokens.update(there.tokens)

        assert 'value: "519"' in here.play(Step.of("#anna", ours))
        assert "permission denied" in here.play(Step.of("#anna", theirs))
        assert "invalid auth token" in here.play(Step.of("#bert", ours))


def test_a_follower_catches_up_by_snapshot_while_the_leader_serves(tmp_path: Path) -> None:
    flags = [*FAST, "--snapshot-count=100"]
    probe = Cluster(tmp_path, flags=flags)
    if probe.is_trouped:
        flags.append("--snapshot-catchup-entries=10")  # a batch of requests is one entry
    with Cluster(tmp_path, flags=flags) as cluster:
        follower = cluster.others(cluster.leader())[0]

        took = catch_up(cluster, puts=2_000, before=0.5, during=2.0, rate=RATE_CALM)

        print(took)  # noqa: T201
        cluster.wait_applied()
        assert len(cluster.hashes()) == 1
        assert installed(follower) >= 1
        cluster.client(follower).put(b"through it", b"1")
        check_permissions_arrive_with_the_snapshot(cluster, follower)


def store(member: ClusterMember, megabytes: int) -> None:
    """Put values of 10 KB, none of which may be refused."""
    count = 100 * megabytes
    options = Options(op="put", in_flight=50, count=count, keys=count, value_bytes=10_000)
    assert not load(member.endpoint, options).errors


def retained(member: ClusterMember) -> int:
    """Return how many segments a member retains, apart from one that it may recycle."""
    return len([*(member.data_dir / "member" / "wal").glob("*.free")][1:])


def miss_writes(cluster: Cluster, absent: ClusterMember) -> None:
    """Write until the others have retained segments for a member that is down."""
    leader = cluster.leader()
    store(leader, 40)
    write_until_compacted(cluster, absent, lambda: store(leader, 2))
    cluster.wait_for(
        lambda: all(map(retained, cluster.others(absent))) or store(leader, 2), "they retain"
    )


def test_a_rolling_restart_under_load_sends_no_snapshot(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        leader = cluster.leader()
        store(leader, 120)
        for member in leader, *cluster.others(leader):
            cluster.wait_applied()
            member.terminate()
            miss_writes(cluster, member)
            member.spawn()
            store(cluster.leader(), 10)
            cluster.wait_ready()

        cluster.wait_applied()
        assert len(cluster.hashes()) == 1
        assert not any(map(installed, cluster.members))
        assert sum(each.log.count("from the Raft log on disk") for each in cluster.members) >= 3
        cluster.wait_for(lambda: not any(map(retained, cluster.members)), "the segments are gone")


def test_retained_segments_survive_a_restart_of_all_members(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        store(cluster.leader(), 120)
        cluster.wait_applied()
        absent = cluster.others(cluster.leader())[0]
        absent.kill()
        miss_writes(cluster, absent)
        for member in cluster.others(absent):
            member.kill()
            member.spawn()
        cluster.wait_for(lambda: all(map(cluster.status, cluster.others(absent))), "they answer")
        store(cluster.leader(), 1)

        absent.spawn()

        cluster.wait_ready()
        cluster.wait_applied()
        assert len(cluster.hashes()) == 1
        assert not installed(absent)


def test_retained_segments_make_way_for_the_database_under_a_disk_quota(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    limited, _, absent = cluster.members
    limited.binary = patched_trouped(tmp_path / "quota", HIDES_THE_LIMIT)
    with tmpfs(tmp_path / "disk", 1000 << 20) as disk:
        limited.data_dir = disk / "data"
        with cluster:
            cluster.client(limited).put(b"large", bytes(1 << 20))
            store(limited, 130)
            cluster.wait_applied()
            absent.kill()
            cluster.leader()
            cluster.wait_for(lambda: retained(limited) >= 8 or store(limited, 2), "it retains")
            cluster.wait_applied()
            with closing(open_writer(limited.data_dir / "member" / "db")) as database:
                cluster.wait_for(
                    lambda: database.pragma("wal_checkpoint", "TRUNCATE") == (0, 0, 0),
                    "the SQLite WAL has no space to reuse",
                )

            with (disk / "other").open("wb", buffering=0) as other, suppress(OSError):
                other.writelines(repeat(bytes(1 << 20)))
            # The database grows and the Raft log does not, so the applier meets the quota first.
            again = pb.PutRequest(key=b"large", ignore_value=True)
            while retained(limited):
                cluster.client(limited).call(again, pb.PutResponse, 30.0)

            assert "waiting for the space of retained segments" in limited.log
            assert "no space left" not in limited.log


def test_retained_segments_make_way_for_writes(tmp_path: Path) -> None:
    with tmpfs(tmp_path / "disk", 2400 << 20) as disk, Cluster(disk) as cluster:
        leader = cluster.leader()
        store(leader, 120)
        cluster.wait_applied()
        absent = cluster.others(leader)[0]
        absent.kill()
        miss_writes(cluster, absent)

        with (disk / "other").open("wb") as other:
            os.posix_fallocate(other.fileno(), 0, shutil.disk_usage(disk).free - (200 << 20))
        store(leader, 20)

        assert not any(map(retained, cluster.others(absent)))
        assert not any("writes are refused" in member.log for member in cluster.members)


def test_follower_killed_during_catch_up_recovers(tmp_path: Path) -> None:
    flags = [*FAST, "--snapshot-count=500"]
    probe = Cluster(tmp_path, flags=flags)
    if probe.is_trouped:
        flags.append("--snapshot-catchup-entries=10")
    with Cluster(tmp_path, flags=flags) as cluster:
        leader = cluster.leader()
        follower = cluster.others(leader)[0]
        follower.kill()
        fill(leader, 5_000)
        write_until_compacted(cluster, follower, lambda: fill(leader, 100))

        for number in range(4):
            follower.spawn()
            time.sleep(0.25 + 0.15 * number)  # somewhere in the transfer or the install
            follower.kill()
        follower.spawn()
        cluster.wait_ready()

        cluster.wait_applied()
        assert len(cluster.hashes()) == 1


@pytest.mark.parametrize("source", ["snapshot", "disk"])
def test_after_many_puts_a_follower_catches_up_under_load(
    tmp_path: Path, source: str, figure: Figure
) -> None:
    puts = effort.scaled(200_000, least=40_000)
    before, during = effort.scaled(10, least=5), effort.scaled(30, least=10)
    flags = ["--snapshot-count=10000", "--quota-backend-bytes=8589934592"]
    if source == "snapshot":
        flags.append("--max-wals=4")  # no segments are retained
    with Cluster(tmp_path, flags=flags) as cluster:
        if source == "disk":
            store(cluster.leader(), 2 * puts * VALUE_BYTES // 10**6)
            cluster.wait_applied()
        took = catch_up(cluster, puts=puts, before=before, during=during)
        print(took)  # noqa: T201
        assert sum(installed(member) for member in cluster.members) == (source == "snapshot")
        cluster.wait_applied()
        assert len(cluster.hashes()) == 1

    figure("growth of the leader's p99", took.p99_during / took.p99_before, SLOWER_MAX)
