"""Members write an encrypted backup without its private key, and never fall back to plaintext."""

import hashlib
from contextlib import closing

import pytest

from tests.support.backup.world import World
from trouped.actors.metrics.layout import ArchiverMetric
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.batch import Op
from trouped.storage.archive.catalog import list_chains
from trouped.storage.archive.changes import view_of
from trouped.storage.archive.claims import list_bars
from trouped.storage.archive.end import IS_ENCRYPTED, find_end
from trouped.storage.archive.errors import ArchiveError, WrongIdentityError
from trouped.storage.archive.review import find_difference
from trouped.storage.archive.segment import list_sequences, read_segment, segment_name
from trouped.storage.archive.set_aside import list_objections
from trouped.storage.archive.snapshots import list_snapshots

pytestmark = pytest.mark.thorough


@pytest.fixture
def world(tmp_path):
    with closing(World(tmp_path, retention_seconds=30)) as world:
        yield world


def encrypt(cluster):
    recipients = cluster.world.new_key()
    for member in cluster.members:
        member.restart_with(recipients)
        cluster.put()
        cluster.world.run(2)
    return recipients


def last_segment(cluster):
    cluster.world.run(1)
    return find_end(cluster.store).segment


def test_each_change_of_recipients_starts_one_chain_where_the_last_ends(world, trio):
    keys = [(), encrypt(trio), encrypt(trio)]
    trio.elect(trio.members[1])
    trio.put()
    world.run(2)

    chains = list_chains(trio.store)
    assert [(chain.recipients, len(chain.snapshots)) for chain in chains] == [(k, 1) for k in keys]
    starts = [read_segment(trio.store, chain.number).header.start for chain in chains[1:]]
    assert starts == [chain.head.end for chain in chains[:-1]]
    assert world.restored(trio.store) == trio.state
    assert not trio.warnings()
    assert not any(member.actor.metrics[ArchiverMetric.GAPS] for member in trio.members)


def test_revisions_before_the_new_chains_snapshot_are_restored_from_the_old_chain(world, cluster):
    for _ in range(2):
        cluster.leader.restart_with(world.new_key())
        for _ in range(3):
            cluster.put()
        world.run(3)

    assert [chain.start[0] for chain in list_chains(cluster.store)] == [1, 4, 7]
    for _, revision, state in cluster.history:
        assert world.restored(cluster.store, revision=revision) == state


def test_old_key_restores_the_revision_at_which_the_keys_changed(world, cluster):
    encrypt(cluster)
    revision, state, old = cluster.put(), cluster.state, world.identities
    world.run(2)
    cluster.leader.restart_with(world.new_key())
    world.run(2)
    world.identities = old

    assert list_chains(cluster.store)[-1].start[0] == revision
    assert world.restored(cluster.store, revision=revision) == state
    with pytest.raises(WrongIdentityError, match=f"has only that of {old.recipients[0]}$"):
        world.restored(cluster.store)


@pytest.mark.parametrize("loss", ["nothing", "segments", "bars", "all but the bars"])
def test_member_without_recipients_refuses(world, trio, loss):
    encrypt(trio)
    objects, first = trio.store.objects, list_chains(trio.store)[-1].number
    leader, follower, _ = trio.members
    if loss in ("segments", "all but the bars"):
        objects.update({segment_name(one): b"" for one in list_sequences(trio.store, first - 1)})
    if loss == "all but the bars":
        trio.store.delete([name for name in objects if ".age" in name])
    if loss == "bars":
        trio.store.delete(list(trio.store.names("copies")))
    before = dict(objects)
    for member in (leader, follower):
        member.restart_with(())
    trio.put()
    world.run(35)

    assert objects == before
    assert [one.uploader.stats()["error"] for one in (leader, follower)] == [IS_ENCRYPTED] * 2
    assert IS_ENCRYPTED in trio.warnings()
    assert leader.lag_ms >= 35_000


@pytest.mark.parametrize("writes", range(9))
def test_plaintext_is_barred_before_anything_is_encrypted(world, cluster, writes):
    (member,), store = cluster.members, cluster.store
    answers = iter([None] * writes)
    member.restart_with(world.new_key())
    member.link.fault = lambda verb: next(answers, "refused") if verb == "write" else None
    world.run(2)

    if find_end(store).is_encrypted:
        assert list_bars(store).plaintext
    member.link.fault = lambda _verb: None
    member.restart(saves=False)
    world.run(10)
    assert list_snapshots(store)[-1].is_encrypted
    assert (world.restored(store), world.problems(store)) == (cluster.state, [])


def test_old_chain_expires_only_after_the_new_one_has_a_snapshot(world, cluster, monkeypatch):
    store, create, state = cluster.store, cluster.store.create, cluster.state

    def create_no_snapshot(name, chunks):
        content = list(chunks)
        if name.endswith(".age"):
            raise ArchiveError("the connection was lost")
        create(name, content)

    with monkeypatch.context() as patch:
        patch.setattr(store, "create", create_no_snapshot)
        encrypt(cluster)
        world.run(70)
    assert world.restored(store, revision=1) == state
    assert any(name.endswith(".sha256") for name in store.objects)

    world.run(150)
    assert [chain.is_encrypted for chain in list_chains(store)] == [True]
    names = [snapshot.name for snapshot in list_snapshots(store)]
    assert set(store.names("snapshots")) == {*names, *(f"{name}.sha256" for name in names)}
    sha = hashlib.sha256(store.objects[names[-1]]).hexdigest()
    assert store.objects[f"{names[-1]}.sha256"].startswith(sha.encode())


def test_digests_let_no_reader_test_a_guess(world):
    headers, digests = [], []
    world.config.backup_recipients = world.new_key()
    for cluster in (world.cluster(), world.cluster()):
        world.run(3)
        for _ in range(2):
            cluster.apply(Op.PUT, pb.PutRequest(key=b"k", value=b"same"))
        for _ in range(2):
            cluster.apply(Op.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=9))
            cluster.apply(Op.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=1))
        segment = last_segment(cluster)
        headers.append(segment.header)
        digests += [digest for part in segment.digests() for _, digest in part]
        with view_of(cluster.leader.folder / "db") as view:
            secret = view.secret(segment.header.secret_session)
        stored = b"".join(cluster.store.objects.values())
        assert (secret in stored, bytes.fromhex(secret.decode()) in stored) == (False, False)

    assert len(set(digests)) == len(digests) == 12
    assert headers[0].end == headers[1].end
    assert headers[0].last_row_crc != headers[1].last_row_crc


def test_wrong_row_is_found_among_pruned_ones(world, trio):
    encrypt(trio)
    trio.leader.misapply(Op.PUT, pb.PutRequest(key=b"kept", value=b"wrong"))
    wrong = trio.put(b"kept")
    trio.put()
    trio.put()
    segment = last_segment(trio)
    trio.compact()

    with view_of(trio.members[1].folder / "db") as view:
        assert find_difference(view, segment).revision == wrong
    with view_of(trio.leader.folder / "db") as view:
        assert find_difference(view, segment) is None


def test_leader_without_the_secret_objects_to_nothing_and_starts_its_own_chain(world, trio):
    encrypt(trio)
    upgraded = trio.members[1]
    upgraded.database.execute("DROP TABLE journal_secrets")
    trio.elect(upgraded)
    trio.put()
    world.run(4)
    upgraded.restart()
    trio.put()
    world.run(4)

    assert [bool(chain.snapshots) for chain in list_chains(trio.store)] == [True] * 3
    assert (list_objections(trio.store), trio.warnings()) == (set(), "")
    assert world.restored(trio.store) == trio.state
