"""A majority sets aside the wrong results that a former leader archived, and nothing else."""

import os

import pytest

from tests.support.backup.fake_s3 import fake_s3, refusal
from tests.support.backup.s3 import s3_environment
from trouped.cli.troupectl import run
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.batch import Op
from trouped.storage.archive.catalog import list_chains
from trouped.storage.archive.directory import DirectoryBucket
from trouped.storage.archive.errors import ArchiveError
from trouped.storage.archive.set_aside import list_objections, list_tails
from trouped.storage.archive.urls import open_bucket

pytestmark = pytest.mark.thorough
ACCEPT = Op.PUT, pb.PutRequest(key=b"payment", value=b"accepted")
REFUSE = Op.PUT, pb.PutRequest(key=b"payment", value=b"refused")
GRANT = Op.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=9)
OTHER_GRANT = Op.LEASE_GRANT, pb.LeaseGrantRequest(ID=2, TTL=9)
NOTHING = Op.TXN, pb.TxnRequest()
VOTE_SECONDS = 18


def spoil(cluster, right=ACCEPT, wrong=REFUSE, later_puts=1):
    """Archive revision 2, and then a wrong result and a snapshot of it, as release 0.5 does."""
    cluster.put(b"before")
    cluster.world.run(2)
    cluster.leader.misapply(*wrong)
    cluster.apply(*right)
    for _ in range(later_puts):
        cluster.world.run(1)
        cluster.put()
    cluster.world.run(21)


def check_corrected(cluster):
    world, store = cluster.world, cluster.store
    cluster.put(b"after")
    world.run(2)
    assert world.restored(store) == cluster.state
    assert world.restored(store, revision=2) == cluster.history[1][2]
    old, _ = list_chains(store)
    assert (old.newest[0], old.holes, len(list_tails(store))) == (2, 0, 1)
    assert not world.problems(store)
    assert not cluster.leader.uploader.stats()["error"]


@pytest.mark.parametrize(
    ("right", "wrong", "later_puts"),
    [
        pytest.param(ACCEPT, REFUSE, 0, id="other value"),
        pytest.param(ACCEPT, REFUSE, 12, id="other value before equal ones"),
        pytest.param(NOTHING, REFUSE, 0, id="one revision more"),
        pytest.param(ACCEPT, NOTHING, 40, id="one revision less"),
        pytest.param(NOTHING, GRANT, 0, id="extra lease"),
        pytest.param(GRANT, NOTHING, 2, id="missing lease"),
    ],
)
def test_wrong_tail_is_set_aside_and_kept(world, trio, right, wrong, later_puts):
    spoil(trio, right, wrong, later_puts)
    objects = dict(trio.store.objects)
    trio.outvote_leader()
    world.run(VOTE_SECONDS)
    check_corrected(trio)
    assert objects.items() <= trio.store.objects.items()
    trio.elect(trio.members[2])
    world.run(VOTE_SECONDS)
    check_corrected(trio)


def test_tail_is_set_aside_after_all_members_have_restarted(world, trio):
    spoil(trio, later_puts=0)
    trio.outvote_leader()
    for member in trio.members[1:]:
        member.restart(reboots=True)
    world.run(VOTE_SECONDS)
    check_corrected(trio)


def test_tail_is_set_aside_after_a_compaction(world, trio):
    spoil(trio)
    trio.outvote_leader()
    trio.put()
    trio.compact()
    world.run(VOTE_SECONDS)
    assert world.restored(trio.store) == trio.state
    with pytest.raises(ArchiveError, match="wrong data was set aside"):
        world.restored(trio.store, revision=3)


@pytest.mark.parametrize("writes", range(1, 6))
def test_crash_after_any_write_is_made_up_for(world, trio, writes):
    spoil(trio, later_puts=0)
    trio.outvote_leader()
    leader, faults = trio.leader, iter([None] * (writes - 1) + ["unanswered"])
    leader.link.fault = lambda verb: next(faults, "refused") if verb == "write" else None
    world.run(VOTE_SECONDS)
    if list_tails(trio.store):
        with pytest.raises(ArchiveError, match="last restorable revision before that point is 2"):
            world.restored(trio.store)
    leader.link.fault = lambda _: None
    trio.elect(trio.members[2])
    leader.restart(saves=False)
    world.run(VOTE_SECONDS)
    check_corrected(trio)


def test_segment_that_is_unreadable_for_a_moment_is_still_reviewed(world, trio):
    spoil(trio)
    trio.store.unreadable.add(sorted(trio.store.names("segments"))[-2])
    trio.outvote_leader()
    world.run(2)
    trio.store.unreadable.clear()
    world.run(VOTE_SECONDS)
    check_corrected(trio)


def test_tail_and_its_records_expire_with_their_chain(world, trio):
    spoil(trio)
    trio.outvote_leader()
    world.run(VOTE_SECONDS)
    world.config.backup_retention_seconds = 1
    world.run(60)
    assert (list_tails(trio.store), list_objections(trio.store)) == ([], set())
    assert (len(list_chains(trio.store)), world.restored(trio.store)) == (1, trio.state)


def test_commands_name_what_is_set_aside(world, tmp_path, capfd):
    trio = world.cluster(3, DirectoryBucket(tmp_path / "archive"))
    world.run(3)
    spoil(trio)
    trio.outvote_leader()
    world.run(VOTE_SECONDS)
    for command in ("list", "verify"):
        assert run(["backup", command, f"{tmp_path}/archive"]) == 0
        assert "are set aside" in capfd.readouterr().out
    export = ["backup", "export", f"{tmp_path}/archive", "--to-revision=3"]
    for key in world.identities.keys:
        (tmp_path / "identity").write_text(str(key))
        export.append(f"--identity={tmp_path}/identity")
    assert run(export) == 1
    (tmp_path / "archive/set-aside").rename(tmp_path / "records")
    assert (run(export), "refused" in capfd.readouterr().out) == (0, True)


@pytest.mark.long
def test_tail_is_set_aside_in_a_locked_bucket(world, monkeypatch):
    pytest.importorskip("trouped.storage.archive.s3", reason="needs the extra trouped[s3]")
    with fake_s3() as server:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            monkeypatch.delenv(name)
        for name, value in s3_environment(server.server_port).items():
            monkeypatch.setenv(name, value)
        server.before = lambda request: request.command == "DELETE" and refusal(403, "AccessDenied")
        trio = world.cluster(3, open_bucket("s3://bucket/locked"))
        world.run(3)
        spoil(trio, later_puts=0)
        trio.outvote_leader()
        world.run(VOTE_SECONDS)
        check_corrected(trio)


@pytest.mark.parametrize("later_puts", [0, 1])
def test_leader_whose_own_row_is_altered_sets_nothing_aside(world, trio, later_puts):
    trio.apply(*ACCEPT)
    for _ in range(later_puts):
        trio.put()
    world.run(2)
    altered = trio.members[1]
    altered.database.execute("UPDATE history SET value = x'01' WHERE key = ?", (b"payment",))
    trio.elect(altered)
    world.run(35)
    assert "no majority finds revision 2" in altered.uploader.stats()["error"]
    assert not list_tails(trio.store)


def test_unconfirmed_members_set_nothing_aside(world, trio):
    spoil(trio, later_puts=0)
    trio.outvote_leader()
    trio.is_confirmed, objects = False, dict(trio.store.objects)
    world.run(2 * VOTE_SECONDS)
    assert trio.store.objects == objects


@pytest.mark.parametrize("missed", [[ACCEPT], [ACCEPT] * 2, [ACCEPT] * 9, [OTHER_GRANT]])
def test_old_copy_of_all_members_changes_nothing(world, trio, missed):
    """If it missed little, its own entries take the copy past the archive before its sessions."""
    trio.apply(*GRANT)
    trio.apply(Op.PUT, pb.PutRequest(key=b"leased", lease=1))
    old = trio.copy(is_recognisable=False)
    for request in missed:
        trio.apply(*request)
    world.run(2)
    trio.stop()
    objects = dict(trio.store.objects)
    for member in old.members:
        member.open()
    old.elect(old.members[0])
    old.apply(Op.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=1))
    for member in old.members:
        member.start()
    for _ in range(10):
        old.put()
    world.run(2 * VOTE_SECONDS)
    assert (trio.store.objects == objects, "another history" in old.warnings()) == (True, True)


@pytest.mark.parametrize("kind", ["copy", "foreign"])
def test_only_the_cluster_itself_corrects_its_archive(world, trio, kind):
    spoil(trio, later_puts=0)
    trio.outvote_leader().open()
    trio.stop()
    objects = dict(trio.store.objects)
    if kind == "copy":
        (other := trio.copy()).start(1)
    else:
        other = world.cluster(3, trio.store)
    for _ in range(5):
        other.put()
    world.run(2 * VOTE_SECONDS)
    assert trio.store.objects == objects
