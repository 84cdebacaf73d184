"""Runs seeds, each in a forked process, and prints a line of JSON for each.

Thresholds are fixed when trouped is imported, so a worker takes only odd or only even seeds. With
odd ones, a few short keys take the paths for large data.
"""

from __future__ import annotations

import ast
import builtins
import gc
import json
import os
import resource
import signal
import sys
import traceback
from importlib import import_module
from importlib.machinery import SourceFileLoader
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.sim.members.coverage import ACTOR_MODULES, ACTORS, PROBE, add_probes
from tests.support.ways.tiny_thresholds import shrink, shrunk_code

SEED_SECONDS_MAX = 900
"""Real time after which a seed counts as hanging."""
MEMORY = "/dev/shm"
ENTERED: set[str] = set()


def main(mode: str, seeds: list[int]) -> None:
    is_tiny = seeds[0] % 2
    os.environ["TROUPED_DISK_SCALE"] = "1024" if is_tiny else "64"
    if is_tiny:
        SourceFileLoader.get_code = shrunk_code
    if mode == "coverage":
        _probe_actors(is_tiny)
    from tests.sim.members.cluster import Cluster

    for module in ACTOR_MODULES:
        import_module(module)
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 1 << 16), most))
    gc.freeze()
    gc.disable()
    for seed in seeds:
        with TemporaryDirectory(dir=_scratch(), prefix="sim-") as folder:
            if not (pid := os.fork()):
                try:
                    signal.alarm(SEED_SECONDS_MAX)
                    _report(seed, **_run(Cluster(seed, Path(folder), shows_trace=mode == "trace")))
                    os._exit(0)
                finally:
                    traceback.print_exc()
                    os._exit(1)
            if status := os.waitpid(pid, 0)[1]:
                _report(seed, error=f"its process ended with status {status}")


def _scratch() -> str | None:
    """Prefer memory to a disk, unless it is as small as in a container."""
    space = os.statvfs(MEMORY) if os.access(MEMORY, os.W_OK) else None
    return MEMORY if space and space.f_bavail * space.f_frsize > 1 << 30 else None


def _probe_actors(is_tiny: bool) -> None:
    plain_code = SourceFileLoader.get_code

    def probed_code(loader: SourceFileLoader, module: str):
        if not module.startswith(tuple(f"trouped.actors.{actor}." for actor in ACTORS)):
            return plain_code(loader, module)
        tree = ast.parse(loader.get_data(loader.path))
        if is_tiny:
            shrink(module, tree)
        add_probes(Path(loader.path), tree)
        return compile(tree, loader.path, "exec", dont_inherit=True)

    SourceFileLoader.get_code = probed_code
    setattr(builtins, PROBE, ENTERED.add)


def _run(cluster) -> dict:
    error = ""
    try:
        cluster.run()
    except Exception:  # noqa: BLE001
        error = traceback.format_exc(limit=-6)
    return {
        "error": error,
        "digest": cluster.trace.digest.hexdigest(),
        "seconds": cluster.scheduler.now,
        "counts": cluster.counts,
        "entered": sorted(ENTERED),
    }


def _report(seed: int, **fields) -> None:
    print(json.dumps({"seed": seed, **fields}), flush=True)  # noqa: T201


if __name__ == "__main__":
    main(sys.argv[1], [int(seed) for seed in sys.argv[2:]])
