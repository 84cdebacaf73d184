"""Authentication and authorization give the same responses and errors as in etcd 3.7.1."""

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import pytest

from tests.compat.differential.auth.calls import Player, Step
from tests.compat.differential.auth.comparison import FLAGS, Difference, Pair, alike, differ
from tests.compat.differential.auth.recording import REQUESTS, record, recorded
from tests.compat.differential.auth.workload import AuthWorkload
from tests.support import effort, seeds
from tests.support.ways.endpoints import Way, each_way, endpoint_of
from trouped.kv.errors import USER_EMPTY
from trouped.pytest_trouped.member import Member

ETCD: Final = os.environ.get("ETCD_3_7", "")
REQUESTS_SLOW: Final = 10_000
HISTORY: Final = 20  # steps shown before the one whose response differs

needs_etcd = pytest.mark.skipif(not ETCD, reason="ETCD_3_7 names no etcd 3.7")


def is_excused(way: str, step: Step, answer: str, expected: str) -> bool:
    """Whether a way in is known to answer differently."""
    if way in ("json", "websocket"):
        return step.method == "KV/RangeStream"  # it has no JSON route
    if way == "replica":  # the recorded member was alone, and so the leader
        if step.method == "Maintenance/MoveLeader":
            return answer.endswith("not leader") and expected.endswith("bad leader transferee")
        return step.method == "Cluster/MemberList" and answer == f"{expected} members {{ }}"
    # A copy refuses an anonymous request before the source could find its password too long.
    return way == "copy" and USER_EMPTY.text in answer and "bcrypt: password length" in expected


def first_difference(player: Player, way: str = "grpc") -> str:
    """Replay the recording, and describe the first differing response; empty if there is none."""
    done: list[str] = []
    for step, expected in recorded():
        done.append(str(step))
        answer = player.play(step)
        if not (alike(step, answer, expected) or is_excused(way, step, answer, expected)):
            before = "\n".join(done[-HISTORY:])
            return f"request {len(done)}\n{before}\n--- ours\n{answer}\n--- by etcd\n{expected}"
    assert len(done) == REQUESTS
    return ""


@each_way(long=["grpc"])
@pytest.mark.e2e
def test_users_are_answered_as_etcd_was_recorded_to(tmp_path: Path, way: Way) -> None:
    with endpoint_of(way, tmp_path, FLAGS) as endpoint, Player(endpoint) as player:
        difference = first_difference(player, way.name)

    assert not difference, difference


@pytest.mark.slow
@needs_etcd
@pytest.mark.e2e
def test_the_recorded_answers_are_those_of_etcd(tmp_path: Path, rewrite: bool) -> None:
    if rewrite:
        with Member(tmp_path / "a", ETCD, FLAGS) as etcd, Player(etcd.endpoint) as player:
            record(player)
    with Member(tmp_path / "b", ETCD, FLAGS) as etcd, Player(etcd.endpoint) as player:
        difference = first_difference(player)

    assert not difference, difference


@needs_etcd
@pytest.mark.e2e
@pytest.mark.slow
@pytest.mark.parametrize("by_certificate", [False, True], ids=["tokens", "certificates"])
@pytest.mark.parametrize("seed", seeds.fresh(3))
def test_responses_match_a_running_etcd(seed: int, by_certificate: bool) -> None:
    workload = AuthWorkload(seed, by_certificate=by_certificate)
    requests = effort.scaled(REQUESTS_SLOW)
    difference = differ(Pair(None, ETCD, by_certificate=by_certificate), workload, requests)

    assert difference is None, f"seed {seed}\n{difference}"


def test_a_step_reads_back_as_it_was_printed() -> None:
    workload = AuthWorkload(5)
    steps = [workload.next() for _ in range(300)]

    assert [Step.parse(str(step)) for step in steps] == steps


class Sensitive(Pair):
    """Two servers that differ on the last step once some steps came before it."""

    def __init__(self, needed: Sequence[Step]) -> None:
        self._needed = needed

    def compare(
        self, steps: Sequence[Step], on_response: Callable[[Step, str], None] | None = None
    ) -> Difference | None:
        differs = all(step in steps for step in self._needed)
        return Difference(tuple(steps), "yes", "no") if differs else None


def test_the_history_of_a_difference_is_cut_to_what_it_needs() -> None:
    workload = AuthWorkload(6)
    steps = [workload.next() for _ in range(200)]
    needed = [steps[17], steps[18], steps[150], steps[-1]]
    pair = Sensitive(needed)

    shortest = pair.shortest(Difference(tuple(steps), "yes", "no"))

    assert list(shortest.steps) == needed
