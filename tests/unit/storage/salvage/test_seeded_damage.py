"""Salvage admits every loss, whichever way a stopped member is damaged."""

import shutil

import pytest

from tests.support.seeds import tiered
from tests.support.storage.salvaging import check_complete, check_honest, salvage
from tests.support.storage.seeded_damage import damaged_copy
from tests.support.storage.stopped_member import MemberFiles, build_member
from trouped.etcdpb.rpc_pb2 import PutRequest
from trouped.storage.db.database import PAGE_BYTES
from trouped.storage.salvage.report import Fate

pytestmark = pytest.mark.thorough
SEEDS = tiered(18, 36, 500)


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    folder = tmp_path_factory.mktemp("members")
    applied = build_member(folder / "applied")
    behind = build_member(folder / "behind", has_unapplied=True)
    young = build_member(folder / "young", has_whole_log=True, has_unapplied=True)
    return applied, behind, applied, young


@pytest.mark.parametrize("seed", SEEDS)
def test_every_loss_is_named(members, tmp_path, seed):
    member = members[seed % len(members)]
    damage = damaged_copy(member, tmp_path / "damaged", seed)
    result = salvage(tmp_path / "damaged")
    check_honest(result, member.content)
    is_in_raft_log = member is members[-1] and damage.startswith("member/db/")
    if is_in_raft_log or "-wal" in damage or "CURRENT" in damage:
        check_complete(result, member.content)


@pytest.mark.long
def test_one_lost_leaf_costs_under_one_percent_of_10000_keys(tmp_path):
    files = MemberFiles(tmp_path / "member")
    for start in range(0, 10_000, 500):
        numbers = range(start, start + 500)
        files.propose(*(PutRequest(key=b"k/%05d" % n, value=b"v%d" % n) for n in numbers))
    files.release_log()
    truth = files.stop()
    data = (files.data_dir / "member/db/db.0-0").read_bytes()
    leaves = [at for at in range(0, len(data), PAGE_BYTES) if b"k/05000" in data[at:][:PAGE_BYTES]]
    kept = []
    for at in leaves:  # in the history and in the key table
        copy = shutil.copytree(files.data_dir, tmp_path / str(at))
        zeroed = data[:at] + bytes(PAGE_BYTES) + data[at + PAGE_BYTES :]
        (copy / "member/db/db.0-0").write_bytes(zeroed)
        result = salvage(copy)
        check_honest(result, truth)
        lost = set(truth.keys_at()) - set(result.values())
        assert result.named == dict.fromkeys(lost, Fate.LOST)
        assert not result.doubts_all_keys
        kept.append(len(result.values()))
    assert 9900 <= min(kept) < max(kept) == 10_000
