"""The interface through which the stubs drive an isolated actor."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final, Protocol

from trouped.actors.contracts import Contract
from trouped.actors.runtime.stub_actors import Heard, Neighbours
from trouped.supervisor.isolate.inbox import Inbox
from trouped.supervisor.isolate.suspicions import Suspicions
from trouped.transport.shm.table import SharedTable

FATAL_FAULTS: Final = ("kill", "crash", "fsync-fail")
THREAD_CRASH: Final = "Exception in thread"
"""How Python begins its report of an exception that has ended a thread."""
EXPECT_SECONDS: Final = 15.0
REACTION_SECONDS: Final = 0.01
"""The virtual time in which an actor has reacted to a message."""


class Isolated(Protocol):
    """The parts of an IsolatedActor that its stubs need."""

    name: str
    data_dir: Path
    run_dir: Path
    contract: Contract
    neighbours: Neighbours
    shm: SharedTable
    heard: list[Heard]
    inbox: Inbox
    suspicions: Suspicions

    @property
    def now(self) -> float:
        """Its clock."""

    def send(self, sender: str, message: object) -> None:
        """Send it a message."""

    def answers(self, message_type: type[Any], answer: Callable[[Any], object]) -> None:
        """Reply to its messages of one type."""

    def hear(self, seconds: float = 0.0, descriptors: Iterable[int] = ()) -> list[Heard]:
        """Let it run until it sends a message."""

    def advance(self, seconds: float) -> None:
        """Let it run for a time."""

    def wait_until(self, is_done: Callable[[], object], failure: str, timeout: float = ...) -> None:
        """Let it run until a condition holds."""

    def state(self) -> dict[str, Any]:
        """Return its statistics."""
