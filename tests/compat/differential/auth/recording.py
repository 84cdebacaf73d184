"""What etcd 3.7.1 answered to 2,000 requests of users: a line each, request and answer.

`pytest tests/compat/differential/auth --rewrite` asks them anew of the etcd in ETCD_3_7.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tests.compat.differential.auth.calls import Player, Step
from tests.compat.differential.auth.workload import AuthWorkload

RECORDED: Final = Path(__file__).parents[3] / "testdata" / "auth" / "etcd-3.7.1.tsv"
SEED: Final = 24
REQUESTS: Final = 2_000


def recorded() -> Iterator[tuple[Step, str]]:
    """Read all requests with their answers."""
    with RECORDED.open() as lines:
        for line in lines:
            step, _, told = line.rstrip("\n").rpartition("\t")
            yield Step.parse(step), told


def record(player: Player) -> None:
    """Ask a new server and keep what it answers."""
    workload, lines = AuthWorkload(SEED), []
    for _ in range(REQUESTS):
        step = workload.next()
        told = player.play(step)
        workload.observe(step, told)
        lines.append(f"{step}\t{told}\n")
    RECORDED.parent.mkdir(exist_ok=True)
    RECORDED.write_text("".join(lines))
