"""A member with wrong data stops, stays down, and replaces itself only beside a healthy quorum."""

import os
import signal
import subprocess
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.cluster_faults.managed import MANAGED, exit_code, ids, wait_logged
from tests.support.cluster_faults.timing import FAST
from tests.support.durability.damage import checkpointed, conceal, flip_in, zero_page_with
from tests.support.supervisor.toys import is_running
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.cluster import ClusterMember
from trouped.storage.fs.failures import STORAGE_EXIT_CODE
from trouped.storage.fs.quarantine import Cause, Quarantine

pytestmark = pytest.mark.e2e

VALUE = b"the value to damage" * 50
READ = pb.RangeRequest(key=b"k10")


def fill_and_stop(cluster: Cluster, member: ClusterMember) -> Path:
    for number in range(20):
        cluster.client(member).put(b"k%d" % number, VALUE if number == 10 else b"x" * 900)
    member.terminate()
    return checkpointed(member.data_dir / "member" / "db")


def start_and_read(cluster: Cluster, member: ClusterMember) -> None:
    """On a slow machine, the scrub may find the damage before the read does."""
    conceal(member.data_dir / "member" / "db")
    member.spawn()
    cluster.wait_for(lambda: "is damaged" in member.log or member.serves(), "a start", 120)
    assert cluster.client(member).answer(READ, 1.0).message is None


@pytest.mark.long
def test_only_a_modified_database_is_verified_before_it_is_served(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, flags=FAST) as cluster:
        (member,) = cluster.members
        for stop in (member.terminate, member.kill):
            stop()
            member.start()
        assert "verifying the database" not in member.log

        zero_page_with(fill_and_stop(cluster, member), VALUE)
        member.start()

        assert "has been modified since the member stopped" in member.log
        assert cluster.client(member).answer(READ, 30.0, wait=True).message.kvs[0].value == VALUE


def test_damage_that_a_read_meets_keeps_the_member_down_until_repaired(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, flags=FAST) as cluster:
        (member,) = cluster.members
        path = fill_and_stop(cluster, member)
        whole = path.read_bytes()
        zero_page_with(path, VALUE)

        start_and_read(cluster, member)
        assert exit_code(member) == STORAGE_EXIT_CODE
        member.spawn()
        assert exit_code(member) == STORAGE_EXIT_CODE
        doctor = [Path(member.binary).with_name("troupectl"), "doctor", "--json"]
        done = subprocess.run(
            [*doctor, f"--data-dir={member.data_dir}"], capture_output=True, check=False
        )
        assert (done.returncode, b"is damaged" in done.stdout) == (1, True), done

        path.write_bytes(whole)
        member.start()
        assert cluster.client(member).answer(READ, 30.0, wait=True).message.kvs[0].value == VALUE


@pytest.mark.long
def test_a_damaged_member_replaces_itself_and_keeps_its_old_data(tmp_path: Path) -> None:
    with Cluster(tmp_path, flags=MANAGED) as cluster:
        member, before = cluster.members[0], ids(cluster)
        path = fill_and_stop(cluster, member)
        zero_page_with(path, VALUE)

        start_and_read(cluster, member)
        wait_logged(cluster, member, "moved this member's data aside")

        assert ids(cluster)[member.name] != before[member.name]
        assert cluster.client(member).answer(READ, 30.0).message.kvs[0].value == VALUE
        assert (member.data_dir / "member" / "set-aside-1" / "db" / path.name).exists()


@pytest.mark.slow
def test_the_only_member_neither_moves_its_data_nor_founds_a_cluster(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, flags=MANAGED) as cluster:
        (member,) = cluster.members
        path = fill_and_stop(cluster, member)
        flip_in(path, VALUE)
        Quarantine(member.data_dir / "member", Cause.DAMAGED, "a bad page").write()
        member.spawn()

        assert exit_code(member) == STORAGE_EXIT_CODE
        assert "cannot replace itself" in member.log
        assert path.exists()


@pytest.mark.slow
def test_a_report_of_damage_that_is_not_confirmed_costs_only_a_restart(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, flags=FAST) as cluster:
        (member,) = cluster.members
        cluster.client(member).put(READ.key, VALUE)
        report = Quarantine(member.data_dir / "member", Cause.DAMAGED, "one failed read")

        report.write()

        wait_logged(cluster, member, "lifted its quarantine")
        cluster.wait_for(member.serves, "the member serves again", 120)
        report.write()
        assert exit_code(member) == STORAGE_EXIT_CODE
        member.start()
        assert cluster.client(member).answer(READ, 30.0, wait=True).message.kvs[0].value == VALUE


def test_a_member_that_is_asked_to_stop_does_not_restart_to_verify_its_data(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, flags=FAST) as cluster:
        (member,) = cluster.members
        finder = member.actor("snapshotter")

        os.kill(member.pid, signal.SIGSTOP)  # so that the supervisor learns of both together
        Quarantine(member.data_dir / "member", Cause.DAMAGED, "one failed read").write()
        cluster.wait_for(lambda: not is_running(finder), "an actor stops for the damage")
        os.kill(member.pid, signal.SIGTERM)
        os.kill(member.pid, signal.SIGCONT)

        assert exit_code(member) == STORAGE_EXIT_CODE
        assert "starting again" not in member.log


@pytest.mark.slow
def test_a_running_member_heals_its_raft_log(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, flags=FAST) as cluster:
        (member,) = cluster.members
        cluster.client(member).put(READ.key, VALUE)
        cluster.client(member).put(b"later", b"")
        (segment,) = member.data_dir.glob("member/wal/*.wal")

        flip_in(segment, VALUE)
        with cluster.frozen(member, "snapshotter"):  # its scrub may be past the Raft log
            (member.data_dir / "member" / "scrub").unlink(missing_ok=True)
            cluster.kill_actor(member, "snapshotter")
        wait_logged(cluster, member, "released the Raft log up to a damaged segment")

        member.kill()
        member.start()
        assert cluster.client(member).answer(READ, 30.0, wait=True).message.kvs[0].value == VALUE


@pytest.mark.long
def test_the_scrub_stops_a_member_that_no_client_reads(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, flags=FAST) as cluster:
        (member,) = cluster.members
        flip_in(fill_and_stop(cluster, member), VALUE)
        conceal(member.data_dir / "member" / "db")
        (member.data_dir / "member" / "scrub").unlink(missing_ok=True)
        member.spawn()

        assert exit_code(member) == STORAGE_EXIT_CODE
        assert "the page at offset" in member.log
