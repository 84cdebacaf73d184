"""Random bit flips on real members give the right answer or none, and the cluster heals itself."""

import shutil
from pathlib import Path
from random import Random

import pytest

from tests.support import seeds
from tests.support.cluster import Cluster
from tests.support.cluster_faults.managed import MANAGED, WAIT_SECONDS, ids
from tests.support.durability.damage import checkpointed, conceal, flip
from tests.support.effort import scaled
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.cluster import ClusterMember
from trouped.storage.db.database import generation
from trouped.storage.integrity.scrub import POSITION_FILE, STAGES

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

TARGETS = ("database", "Raft log", "end of the Raft log", "open database", "SQLite WAL")
EVERYTHING = pb.RangeRequest(key=b"\0", range_end=b"\0")


def flip_at_random(member_dir: Path, target: str, random: Random) -> None:
    """Flip a bit in the part of a file that has been written."""
    database = member_dir / "db"
    if target == "database":
        path = checkpointed(database)  # or else the SQLite WAL would repair nearly every page
    elif target == "open database":
        path = database / generation(database)
    elif target == "SQLite WAL":
        path = database / f"{generation(database)}-wal"
    else:
        path = max(member_dir.glob("wal/*.wal"))
    end = len(path.read_bytes().rstrip(b"\0"))
    offset = random.randrange(end - 300 if target.startswith("end") else 0, end)
    flip(path, offset, random.randrange(8))


class Flips:
    """Damages one member after another, and checks every answer against what was written."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self._cluster = cluster
        self._random = Random(seed)
        self._written: dict[bytes, tuple[bytes, int]] = {}

    def run(self, target: str) -> None:
        cluster, random = self._cluster, self._random
        member = random.choice(cluster.members)
        member_dir = member.data_dir / "member"
        self._write(member)
        if target == "open database":
            flip_at_random(member_dir, target, random)
            self._answers(member)
        # Just after a kill, the last record cannot be told from one that was never synced.
        if "Raft log" in target or random.random() < 0.5:
            member.terminate()
        else:
            member.kill()
        if target != "open database":
            flip_at_random(member_dir, target, random)
        if "database" in target:
            conceal(member_dir / "db")
        (member_dir / POSITION_FILE).unlink(missing_ok=True)
        member.spawn()

        def has_recovered() -> bool:
            is_settled = "database" not in target or _is_replaced_or_scrubbed(member_dir)
            return self._answers(member) and is_settled

        cluster.wait_for(has_recovered, f"{member.name} recovers", WAIT_SECONDS)
        ids(cluster)
        cluster.wait_for(lambda: all(map(self._answers, cluster.members)), "all members answer")
        for copy in member_dir.glob("set-aside-*"):
            shutil.rmtree(copy)

    def _write(self, member: ClusterMember) -> None:
        for _ in range(10):
            key = b"key%d" % self._random.randrange(100)
            value = self._random.randbytes(self._random.choice((10, 500, 3000)))
            self._written[key] = value, self._cluster.client(member).put(key, value)

    def _answers(self, member: ClusterMember) -> bool:
        """Return whether a member answers, and fail if it has exited or its answer is wrong."""
        assert member.running, member.log[-3000:]
        found = self._cluster.client(member).answer(EVERYTHING, 1.0).message
        if found is not None:
            assert {kv.key: (kv.value, kv.mod_revision) for kv in found.kvs} == self._written
        return found is not None


def _is_replaced_or_scrubbed(member_dir: Path) -> bool:
    try:
        position = (member_dir / POSITION_FILE).read_bytes()
    except FileNotFoundError:
        position = b""
    is_scrubbed = any(stage.encode() in position for stage in STAGES[1:])
    return is_scrubbed or any(member_dir.glob("set-aside-*"))


@pytest.mark.parametrize("seed", seeds.fresh(4))
def test_bit_flips_in_each_kind_of_file(tmp_path: Path, seed: int) -> None:
    with Cluster(tmp_path, flags=MANAGED) as cluster:
        flips = Flips(cluster, seed)
        for number in range(scaled(50)):
            flips.run(TARGETS[(seed + number) % len(TARGETS)])
