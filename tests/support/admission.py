"""A pytest plugin that decides when a worker may start its next test.

Heartbeats and background load cost CPU time for as long as a test lasts. On a saturated machine,
one more process test therefore makes the whole run longer. More modules of them than cores run only
while CPU time is idle. A test that is marked `alone` pauses all other workers.
"""

import fcntl
import os
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import pytest

IDLE_CORES_MIN: Final = 0.5
WINDOW_SECONDS: Final = 2.0
POLLS: Final = 40


def idle_seconds() -> float:
    """Return how long this process's cores have been idle or have waited for a disk."""
    cores = {f"cpu{number}" for number in os.sched_getaffinity(0)}
    rows = map(str.split, Path("/proc/stat").read_text().splitlines())
    ticks = sum(int(row[4]) + int(row[5]) for row in rows if row[0] in cores)
    return ticks / os.sysconf("SC_CLK_TCK")


def wait_for_room(has_free_core: Callable[[], bool]) -> None:
    while True:
        before = idle_seconds()
        for _ in range(POLLS):
            if has_free_core():
                return
            time.sleep(WINDOW_SECONDS / POLLS)
        if idle_seconds() - before >= IDLE_CORES_MIN * WINDOW_SECONDS:
            return


def _admit(marker: Path) -> None:
    """Wait in line for room, and then create `marker` beside those of the other running workers."""
    folder, cores = marker.parent, len(os.sched_getaffinity(0))
    with (folder / "admission").open("w") as line:
        fcntl.flock(line, fcntl.LOCK_EX)
        wait_for_room(lambda: len([*folder.glob(f"*{marker.suffix}")]) < cores)
        marker.touch()


@contextmanager
def turn(test: pytest.Item, folder: Path) -> Iterator[None]:
    """Run a test beside those of the other processes that share `folder`, or else between them."""
    is_alone = test.get_closest_marker("alone") is not None
    with ExitStack() as files:
        turnstile = files.enter_context((folder / "turnstile").open("w"))
        running = files.enter_context((folder / "tests").open("w"))
        fcntl.flock(turnstile, fcntl.LOCK_EX)  # keeps new tests out while an `alone` test waits
        fcntl.flock(running, fcntl.LOCK_EX if is_alone else fcntl.LOCK_SH)
        fcntl.flock(turnstile, fcntl.LOCK_UN)
        yield


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node) -> None:
    """Tell a worker whether it gets whole modules. Workers that share one never wait for room."""
    node.workerinput["has_whole_modules"] = node.config.option.dist == "loadfile"


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(
    item: pytest.Item, nextitem: pytest.Item | None
) -> Generator[None, object, object]:
    if not (told := getattr(item.config, "workerinput", None)):
        return (yield)
    marker = Path(item.config.option.basetemp).with_suffix(".running")
    if told["has_whole_modules"] and item.get_closest_marker("e2e") and not marker.exists():
        _admit(marker)
    try:
        with turn(item, marker.parent):
            return (yield)
    finally:
        if nextitem is None or nextitem.path != item.path:
            marker.unlink(missing_ok=True)
