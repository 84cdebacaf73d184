"""The fault matrix: injects every fault into every actor and measures the effect on clients.

    python -m tests.support.actor_faults.matrix [--only applier] [--faults kill,hog] [--short]

It starts its own member and prints a line per run, then a table. Each cell shows the effect on the
slowest call of clients that never retry, and how much slower than usual that call was. The exit
code is 1 if a cell differs from declared.py, which a busy machine can cause too.
docs/observe/isolation.md summarises the declared effects.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tests.support.actor_faults.declared import (
    ALL,
    ENDING,
    FSYNC_SLOW,
    SMALL_FILES,
    all_rows,
)
from tests.support.actor_faults.matrix_cell import INJECTIONS, Cell
from tests.support.actor_faults.matrix_load import Load
from tests.support.actor_faults.matrix_table import table
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.member import Member
from trouped.storage.fs.files import SCALE_VARIABLE

CALM_SECONDS: Final = 0.3
SETTLE_SECONDS: Final = 0.2
SCALE: Final = "128"
"""Scales file sizes down, so that the SQLite WAL is reset at 2 MiB instead of 256 MiB."""
END_SECONDS: Final = 60.0
DISK_FULL: Final = ("disk", "disk-full")
"""This fault only stops files from growing. An older member may be reusing their space."""
SHORT: Final = (
    *((actor, "kill") for actor in ("gateway-0", "raft-node", "applier", "lessor")),
    ("raft-node", "fsync-fail"),
)
"""The cells of the quick form."""


def cells(only: str = "", faults: str = "") -> list[tuple[str, str]]:
    """Return the rows for one actor and a comma-separated list of faults; "" selects all."""
    chosen = faults.split(",") if faults else ()
    return [row for row in all_rows() if only in ("", row[0]) and (not chosen or row[1] in chosen)]


def measure(member: Member, load: Load, actor: str, fault: str) -> Cell:
    """Inject one fault, and measure its effect on clients until they have recovered."""
    cell = Cell(actor, fault)
    order = INJECTIONS[fault]
    faults = member.faults
    load.wait_healthy(time.monotonic())
    time.sleep(CALM_SECONDS)
    term = _term(member)
    moment = time.monotonic()
    injected = order.inject(faults, actor)
    if (actor, fault) in ENDING:
        assert member.process is not None
        cell.exit_code = member.process.wait(END_SECONDS)
        member.restart()
    time.sleep(order.seconds + SETTLE_SECONDS)
    # The applier and the snapshotter sync so rarely that the fault can end without a hit.
    while fault == FSYNC_SLOW and not faults.hits(injected):
        assert time.monotonic() < moment + END_SECONDS, f"{actor} never synced"
        injected = order.inject(faults, actor)
        time.sleep(order.seconds + SETTLE_SECONDS)
    healthy = load.wait_healthy(time.monotonic())
    for subject in ALL:
        cell.added[subject], cell.errors[subject] = load.added(subject, moment)
        if not healthy and not cell.errors[subject]:
            cell.errors[subject] = {"not well again"}
    cell.elections = _term(member) - term
    cell.data = load.data_error() if healthy else "not well again"
    return cell


def _term(member: Member) -> int:
    with Client(member.endpoint) as client:
        return client.call(pb.StatusRequest(), pb.StatusResponse).raftTerm


def measure_all(folder: Path, rows: Sequence[tuple[str, str]]) -> list[Cell]:
    """Measure every row on one member, except DISK_FULL and SMALL_FILES, which get new ones."""
    found: dict[tuple[str, str], Cell] = {}
    for name, environ, own in (
        ("m", {}, [row for row in rows if row not in (*SMALL_FILES, DISK_FULL)]),
        ("new", {}, [row for row in rows if row == DISK_FULL]),
        ("small", {SCALE_VARIABLE: SCALE}, [row for row in rows if row in SMALL_FILES]),
    ):
        if not own:
            continue
        flags = ["--enable-faults", "--gateways=1"]
        made = Member(folder / name, flags=flags, environ=environ)
        with made as member, Load(member.endpoint) as load:
            for row in own:
                found[row] = measure(member, load, *row)
                print_run(found[row])
    return [found[row] for row in rows]


def main(argv: Sequence[str]) -> int:
    """Run the matrix and print the table. Return 1 if any cell is not as declared."""
    parser = argparse.ArgumentParser(prog="python -m tests.support.actor_faults.matrix")
    parser.add_argument("--only", default="", metavar="ACTOR")
    parser.add_argument("--faults", default="", metavar="FAULT,FAULT")
    parser.add_argument("--short", action="store_true", help="the cells of the quick form")
    arguments = parser.parse_args(argv)
    rows = cells(arguments.only, arguments.faults)
    if arguments.short:
        rows = [row for row in SHORT if row in rows]
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="trouped-matrix-") as folder:
        found = measure_all(Path(folder), rows)
    print(f"\n{table(found)}\n{time.monotonic() - began:.0f} s")  # noqa: T201
    return int(any(cell.wrong() for cell in found))


def print_run(cell: Cell) -> None:
    """Print the result of one run."""
    shown = "  ".join(
        "errors" if cell.errors[subject] else f"{cell.added[subject]:6.2f}" for subject in ALL
    )
    ended = "" if cell.exit_code is None else f"exit code {cell.exit_code}, "
    wrong = "; ".join(cell.wrong()) or "as declared"
    print(f"{cell.actor:12} {cell.fault:10} {shown}  {ended}{wrong}", flush=True)  # noqa: T201


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
