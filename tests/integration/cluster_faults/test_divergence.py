"""A member whose data differs is stopped by a majority, or disputed without one."""

from __future__ import annotations

import json
import shutil
import subprocess
import urllib.request
from contextlib import closing

import pytest

from tests.support.cluster import Cluster
from tests.support.cluster_faults.snapshots import installed, write_until_compacted
from tests.support.cluster_faults.state_hashes import wait_hashes_agree
from tests.support.kv.driver import SqliteDriver
from tests.support.member.patched import patched_trouped
from tests.support.member.tls import TROUPECTL
from tests.support.member.v2_client import V2Client
from tests.support.storage.altering import alter_unnoticed
from trouped.actors.shared.markers import copied_at
from trouped.etcdpb import rpc_pb2 as pb
from trouped.policy.state_comparison import ALARM_ID
from trouped.pytest_trouped.cluster import ClusterMember
from trouped.storage.bolt.dump import dump
from trouped.storage.db.database import open_reader

pytestmark = [pytest.mark.e2e, pytest.mark.provokes_divergence]
CORRUPT = "etcdserver: corrupt cluster"
MISCALCULATES = """
from trouped.kv.writer import HistoryWriter
put = HistoryWriter.put_alone
HistoryWriter.put_alone = lambda *given: put(*given[:3], given[3].replace(b"bob", b"alice"))
"""


def with_a_faulty_member(folder, *flags: str) -> Cluster:
    """Return a cluster whose last member stores `alice` in place of `bob`."""
    cluster = Cluster(folder, flags=flags)
    cluster.members[-1].binary = patched_trouped(folder / "faulty", MISCALCULATES)
    return cluster


def first_finding(member: ClusterMember) -> tuple[str, str] | None:
    with urllib.request.urlopen(f"{member.url}/debug/actors/cluster.json", timeout=30) as page:
        findings = json.load(page)["findings"]
    return (findings[0]["kind"], findings[0]["member"]) if findings else None


def restore(member: ClusterMember, backup) -> None:
    own = ("--name", "--data-dir", "--initial-adv", "--initial-cluster=", "--initial-cluster-t")
    options = [flag for flag in member.command() if flag.startswith(own)]
    subprocess.run([TROUPECTL, "snapshot", "restore", backup, *options], check=True)


def alarms(cluster: Cluster, member: ClusterMember) -> list[tuple[int, int]]:
    found = cluster.client(member).call(pb.AlarmRequest(), pb.AlarmResponse).alarms
    return [(alarm.memberID, alarm.alarm) for alarm in found]


def test_a_member_that_computes_a_wrong_result_stops_and_is_named(tmp_path) -> None:
    with with_a_faulty_member(tmp_path) as cluster:
        right, _, wrong = cluster.members

        cluster.client(right).put(b"owner", b"bob")

        assert wrong.process.wait(60) == 74
        assert "data differs from that of a majority" in wrong.log
        cluster.wait_for(
            lambda: first_finding(right) == ("data-differs", wrong.name), "it is named"
        )
        assert wrong.spawn().wait(60) == 74
        cluster.leader()
        assert alarms(cluster, right) == []
        assert cluster.client(right).get(b"owner") == b"bob"


@pytest.mark.long
def test_without_a_majority_no_keys_are_served_until_one_decides(tmp_path) -> None:
    with with_a_faulty_member(tmp_path, "--enable-v2") as cluster:
        right, witness, wrong = cluster.members
        witness.terminate()
        cluster.leader()

        def error(member: ClusterMember) -> str:
            return cluster.client(member).answer(pb.RangeRequest(key=b"owner")).text

        cluster.client(right).put(b"owner", b"bob")
        cluster.wait_for(lambda: error(right) == error(wrong) == CORRUPT, "reads are refused")
        raised = [(ALARM_ID, pb.CORRUPT)]
        cluster.wait_for(lambda: alarms(cluster, right) == raised, "the alarm is raised")
        with V2Client(wrong.endpoint) as v2:
            assert CORRUPT in v2.get("/").text
        cluster.wait_for(lambda: first_finding(right) == ("data-differs", ""), "it is reported")

        witness.spawn()
        assert wrong.process.wait(60) == 74
        cluster.wait_for(lambda: not error(right), "reads are served")
        cluster.wait_for(lambda: not alarms(cluster, right), "the alarm is withdrawn")
        assert cluster.client(right).get(b"owner") == b"bob"


@pytest.mark.long
def test_a_dispute_outlasts_restarts_until_a_majority_decides(tmp_path) -> None:
    with with_a_faulty_member(tmp_path) as cluster:
        right, witness, wrong = cluster.members
        witness.terminate()
        cluster.leader()
        cluster.client(right).put(b"owner", b"bob")
        for member in (right, wrong):
            cluster.wait_for((member.data_dir / "member/dispute").exists, "it is recorded")
        right.kill()
        wrong.kill()
        before = wrong.log.count("no majority shows")

        wrong.spawn()
        cluster.wait_for(lambda: wrong.log.count("no majority shows") > before, "it is remembered")

        right.spawn()
        witness.spawn()
        assert wrong.process.wait(60) == 74
        cluster.wait_for(lambda: not (right.data_dir / "member/dispute").exists(), "it is decided")


@pytest.mark.long
@pytest.mark.parametrize("is_managed", [False, True])
def test_a_member_that_has_lost_a_user_stops_at_rest(tmp_path, is_managed: bool) -> None:
    with Cluster(tmp_path, flags=[f"--manage-members={is_managed}"]) as cluster:
        right, _, wrong = cluster.members
        request = pb.AuthUserAddRequest(name="u", options={"no_password": True})
        cluster.wait_for(lambda: cluster.client(right).answer(request).ok, "the user is added")
        cluster.wait_applied()
        wrong.terminate()
        alter_unnoticed(wrong.data_dir / "member/db", "DELETE FROM meta WHERE name = 'auth/user/u'")

        def users() -> list[str] | None:
            answer = cluster.client(wrong).answer(pb.AuthUserListRequest())
            return list(answer.message.users) if answer.ok else None

        wrong.spawn()

        if is_managed:
            cluster.wait_for(lambda: users() == ["u"], "the member has replaced itself")
        else:
            assert wrong.process.wait(60) == 74
            wrong.flags.append("--state-hash-check=false")
            wrong.spawn()
            cluster.wait_for(lambda: users() == [], "the member runs without the check")


@pytest.mark.long
def test_members_agree_after_a_snapshot_a_defragmentation_and_a_restore(tmp_path) -> None:
    flags = ["--enable-v2", "--snapshot-count=20", "--snapshot-catchup-entries=5"]
    with Cluster(tmp_path, flags=flags) as cluster:
        leader = cluster.leader()
        absent, other = cluster.others(leader)
        client = cluster.client(leader)
        cluster.wait_for(lambda: client.answer(pb.AuthRoleAddRequest(name="r")).ok, "a role exists")

        def write() -> None:
            lease = client.call(pb.LeaseGrantRequest(TTL=600), pb.LeaseGrantResponse).ID
            client.call(pb.PutRequest(key=b"k", value=bytes(50_000), lease=lease), pb.PutResponse)
            with V2Client(leader.endpoint) as v2:
                assert v2.post("/queue", value=lease, ttl=1).status == 201

        absent.kill()
        write_until_compacted(cluster, absent, write)
        absent.spawn()
        cluster.wait_for(lambda: installed(absent) > 0, "it has a snapshot")
        cluster.wait_for(lambda: not copied_at(absent.data_dir), "the copy is confirmed")
        first = absent.data_dir / "member/db/db.0-0"
        cluster.wait_for(lambda: not first.exists(), "the replaced database is removed")
        wait_hashes_agree(cluster.members)

        compaction = pb.CompactionRequest(revision=client.put(b"k", b"v"), physical=True)
        cluster.client(other).call(compaction, pb.CompactionResponse, 60)
        cluster.client(other).call(pb.DefragmentRequest(), pb.DefragmentResponse, 60)
        write()
        wait_hashes_agree(cluster.members)

        snapshot, backup = [TROUPECTL, "snapshot"], tmp_path / "backup.db"
        subprocess.run([*snapshot, "save", backup, f"--endpoints={leader.endpoint}"], check=True)
        for member in cluster.members:
            member.kill()
            shutil.rmtree(member.data_dir)
            restore(member, backup)
        cluster.spawn()
        cluster.wait_ready()
        wait_hashes_agree(cluster.members)
        assert not any("data differs" in member.log for member in cluster.members)


@pytest.mark.long
def test_a_copy_of_wrong_data_does_not_outvote_the_right_member(tmp_path) -> None:
    flags = "--snapshot-count=20", "--snapshot-catchup-entries=5"
    with with_a_faulty_member(tmp_path, *flags) as cluster:
        right, copy, wrong = cluster.members
        right.terminate()
        right.flags.append("--state-hash-check=false")  # so that the fault goes unnoticed at first
        right.spawn()
        cluster.wait_ready()
        copy.terminate()
        client = cluster.client(cluster.leader())
        write_until_compacted(cluster, copy, lambda: client.put(b"owner", b"bob"))
        cluster.wait_applied()
        wrong.kill()
        right.terminate()
        # The right member must return without a snapshot, which would replace its data. So the
        # wrong one keeps its Raft log from now on, and leads.
        wrong.flags.append("--snapshot-count=100000")
        wrong.spawn()
        copy.spawn()
        cluster.wait_for(lambda: installed(copy) > 0, "it has a snapshot")
        copy.kill()
        copy.spawn()
        copy.wait_ready()
        wrong.wait_ready()
        move = pb.MoveLeaderRequest(targetID=cluster.status(wrong).header.member_id)
        cluster.client(cluster.leader()).call(move, pb.MoveLeaderResponse)

        right.flags.pop()
        right.spawn()

        def errors() -> set[str]:
            request = pb.RangeRequest(key=b"owner")
            return {cluster.client(member).answer(request).text for member in cluster.members}

        cluster.wait_for(lambda: errors() == {CORRUPT}, "all members refuse reads")


@pytest.mark.long
def test_snapshots_of_a_wrong_leader_leave_the_last_right_database(tmp_path) -> None:
    flags = "--snapshot-count=20", "--snapshot-catchup-entries=5"
    with Cluster(tmp_path, flags=flags) as cluster:
        right, copy, wrong = cluster.members
        copy.terminate()
        client = cluster.client(cluster.leader())
        write_until_compacted(cluster, copy, lambda: client.put(b"owner", b"bob"))
        cluster.wait_applied()
        right.kill()
        wrong.kill()
        alter_unnoticed(wrong.data_dir / "member/db", "UPDATE history SET value = x'00'")
        wrong.spawn()
        copy.spawn()
        copy.wait_ready()
        wrong.wait_ready()
        write_until_compacted(cluster, right, lambda: cluster.client(wrong).put(b"k", b"v"))

        right.spawn()

        cluster.wait_for(lambda: "keeping the replaced database" in right.log, "all agree")
        right.terminate()
        subprocess.run([TROUPECTL, "defrag", f"--data-dir={right.data_dir}"], check=True)
        with closing(open_reader(right.data_dir / "member/db/db.0-0")) as kept:
            assert kept.execute("SELECT DISTINCT value FROM history").get == b"bob"


@pytest.mark.long
def test_members_restored_from_two_backups_of_one_state_agree(tmp_path) -> None:
    with closing(SqliteDriver(tmp_path / "source")) as source:
        source.propose(*[pb.PutRequest(key=b"k")] * 5, pb.CompactionRequest(revision=6))
        for name in ("during", "after"):
            with (tmp_path / name).open("wb") as file:
                dump(source.directory, file)
            source.prune()
    cluster = Cluster(tmp_path / "cluster")
    cluster._assign_ports()
    for member, name in zip(cluster.members, ("during", "after", "after"), strict=True):
        restore(member, tmp_path / name)

    with cluster:
        recorded = [member.data_dir / "member/baseline" for member in cluster.members]
        cluster.wait_for(lambda: all(path.exists() for path in recorded), "the keys are rehashed")
        wait_hashes_agree(cluster.members)
        assert not any("data differs" in member.log for member in cluster.members)
