"""`make bench-audit`: measures what --audit-log costs, with two trouped members.

One member writes an audit log and the other does not. The
load alternates between them. The benchmark fails if a line was dropped, because dropping is cheap.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from benchmarks import report
from benchmarks.generator import Options, load
from benchmarks.members import Server, members
from benchmarks.pairs import ratios, spread, turns

KEYS: Final = 10_000
WORKLOADS: Final = (("put", 1), ("put", 100), ("put", 1000), ("range", 100))


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark."""
    options = argparse.ArgumentParser(prog="benchmarks.audit", description=__doc__)
    options.add_argument("--pairs", type=int, default=5)
    options.add_argument("--seconds", type=float, default=1.5)
    given = options.parse_args(arguments)
    plain = Server.named("trouped")
    rows = []
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "audit.log")
        audited = replace(plain, label="audited", extra=(f"--audit-log={path}",))
        with members([audited, plain]) as both:
            for op, in_flight in WORKLOADS:
                wanted = Options(op=op, in_flight=in_flight, seconds=given.seconds, keys=KEYS)
                found: list[list[float]] = [[], []]
                for order in turns(given.pairs):
                    for which in order:
                        found[which].append(load(both[which].endpoint, wanted).ops_per_second)
                speeds = [f"{spread(runs).median:,.0f}" for runs in found]
                ratio = report.spread_text(spread(ratios(*found)))
                rows.append([f"{op} {in_flight}", *speeds, ratio])
        with path.open("rb") as lines:
            has_gap = any(b'"LinesDropped"' in line for line in lines)
    print(report.table(["in flight", "audited op/s", "plain op/s", "ratio"], rows))
    if has_gap:
        print("The audit log dropped lines, so these figures are too good.", file=sys.stderr)
    return int(has_gap)


if __name__ == "__main__":
    sys.exit(main())
