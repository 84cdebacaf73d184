"""A running member seen from outside: the board, `info.json` and /proc. Asks nobody.

So it works while an actor is stuck, dead or restarting, and while root itself is frozen.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from trouped.base.records import frozen
from trouped.transport.local.run_directory import INFO_FILE as INFO_FILE
from trouped.transport.local.run_directory import SHM_FILE as SHM_FILE
from trouped.transport.shm import latency
from trouped.transport.shm.latency import Durations, Latency
from trouped.transport.shm.recorder import Kind, Record, records
from trouped.transport.shm.table import Cell, Edge, SharedTable, State

FROZEN: Final = "frozen"
"""The state of an actor whose process is stopped by a signal or a debugger."""
_TICKS_PER_SECOND: Final = os.sysconf("SC_CLK_TCK")


class ObserveError(Exception):
    """The member's run directory can't be read."""


@frozen(kw_only=True)
class Sample:
    """One look at one actor. Counts since the member's start; `pss_bytes` -1 if not known.

    `expired` are requests it gave up because their time was over (gateways do, others never).
    `oldest_seconds` is the age of the oldest message sent to it and not taken, as far as its
    senders remember (the true age is at least that).
    """

    name: str
    state: str
    pid: int
    incarnation: int
    restarts: int
    last_exit: int
    depth: int
    doing: str
    doing_seconds: float
    handled: int
    handled_items: int
    batches: int
    cpu_seconds: float
    pss_bytes: int
    sent: int
    dropped: int
    lost: int
    expired: int
    busy_ns: int
    oldest_seconds: float
    wait: Durations
    work: Durations
    flush: Durations


@frozen
class Waiting:
    """A message that was sent to an actor and that it has not taken; told by its sender."""

    sender: str
    type: str
    sequence: int
    items: int
    bytes: int
    age_seconds: float


@frozen
class EdgeSample:
    """One edge: what its sender and its receiver have counted.

    One end is a member's id in hexadecimal where raft nodes speak with each other themselves.
    `sent`, `handled` and `depth` (sent and not handled) are of the living stream, `lost` of those
    that are dead.
    """

    sender: str
    receiver: str
    sent: int
    handled: int
    depth: int
    dropped: int
    lost: int
    gaps: int
    sent_bytes: int
    sent_items: int
    handled_items: int
    stream: int


class MemberView:
    """A member's run directory, opened; or a copy of its board. Raises ObserveError."""

    def __init__(self, run_dir: Path, shm: SharedTable | None = None) -> None:
        self.run_dir = run_dir
        try:
            self.info: dict[str, Any] = json.loads((run_dir / INFO_FILE).read_text())
            self.shm = SharedTable(run_dir / SHM_FILE) if shm is None else shm
        except (OSError, ValueError) as error:
            raise ObserveError(f"cannot read the member's state in {run_dir}: {error}") from None
        self._expired: dict[str, int] = self.info.get("expired", {})
        self._tags: dict[str, str] = self.info.get("tags", {})
        self._raft: dict[str, int] = self.info.get("raft", {})

    def actors(self) -> Iterator[str]:
        """Return the names of the children, in start order."""
        return (name for name in self.shm.names if name != "root")

    def sample(self, name: str, *, memory: bool = False) -> Sample:
        """Look at one actor; `memory` asks the kernel for its PSS, which takes a millisecond."""
        shm = self.shm
        pid = shm.get(name, Cell.PID)
        tag = shm.get(name, Cell.TAG)
        edges = [self.edge(sender, name) for sender in shm.names]
        return Sample(
            name=name,
            state=FROZEN if is_stopped(pid) else State(shm.get(name, Cell.STATE)).name.lower(),
            pid=pid,
            incarnation=shm.get(name, Cell.INCARNATION),
            restarts=shm.get(name, Cell.RESTARTS),
            last_exit=shm.get(name, Cell.LAST_EXIT),
            depth=sum(edge.depth for edge in edges),
            doing=self._tags.get(str(tag), f"message {tag}") if tag else "",
            doing_seconds=doing_seconds(shm, name),
            handled=sum(edge.handled for edge in edges),
            handled_items=sum(edge.handled_items for edge in edges),
            batches=shm.get(name, Cell.BATCHES),
            cpu_seconds=cpu_seconds(pid),
            pss_bytes=pss_bytes(pid) if memory else -1,
            sent=sum(self.edge(name, peer).sent for peer in shm.names),
            dropped=sum(edge.dropped for edge in edges),
            lost=sum(edge.lost for edge in edges),
            expired=shm.get(name, self._expired[name]) if name in self._expired else 0,
            busy_ns=latency.busy_ns(shm, name),
            oldest_seconds=max((found.age_seconds for found in self.waiting(name)), default=0.0),
            wait=latency.read(shm, name, Latency.WAIT),
            work=latency.read(shm, name, Latency.WORK),
            flush=latency.read(shm, name, Latency.FLUSH),
        )

    def raft(self, word: str) -> int:
        """Return a word of the raft node, of those in supervisor.startup.member; 0 if it has none."""
        return self.shm.get("raft-node", self._raft[word]) if word in self._raft else 0

    def doing_operations(self, name: str) -> int:
        """Return which operations of clients an actor carries out now (kv.operations)."""
        return self.shm.get(name, Cell.OPERATIONS)

    def records(self, name: str) -> list[Record]:
        """Return what an actor's flight recorder holds, oldest first."""
        return records(self.shm, name)

    def type_name(self, tag: int) -> str:
        """Return the name of a message type."""
        return self._tags.get(str(tag), f"message {tag}")

    def type_names(self) -> list[str]:
        """Return the names of all message types."""
        return sorted(self._tags.values())

    def waiting(self, name: str) -> list[Waiting]:
        """Return what was sent to an actor and is not handled, oldest first, as senders tell it.

        A sender remembers its last messages only: there may be older ones than these.
        """
        now = time.monotonic_ns()
        found = [
            Waiting(
                sender=sender,
                type=self.type_name(record.tag),
                sequence=record.sequence,
                items=record.items,
                bytes=record.size,
                age_seconds=max(0.0, (now - record.time_ns) / 1e9),
            )
            for sender, record in undelivered(self.shm, name)
        ]
        return sorted(found, key=lambda waiting: -waiting.age_seconds)

    def edge(self, sender: str, receiver: str) -> EdgeSample:
        """Look at one edge."""
        words, first = self.shm.slots, self.shm.edge(sender, receiver)
        return EdgeSample(
            sender=sender,
            receiver=receiver,
            sent=words[first + Edge.SENT],
            handled=words[first + Edge.HANDLED],
            depth=self.shm.edge_depth(sender, receiver),
            dropped=words[first + Edge.DROPPED],
            lost=self.shm.lost(sender, receiver),
            gaps=words[first + Edge.GAPS],
            sent_bytes=words[first + Edge.SENT_BYTES],
            sent_items=words[first + Edge.SENT_ITEMS],
            handled_items=words[first + Edge.HANDLED_ITEMS],
            stream=words[first + Edge.SENT_STREAM],
        )

    def edges(self) -> list[EdgeSample]:
        """Return the edges that were ever used."""
        names = self.shm.names
        found = [self.edge(sender, receiver) for sender in names for receiver in names]
        return [edge for edge in found if edge.stream or edge.dropped] + self._direct_edges()

    def of_peers(self, kind: str) -> dict[int, dict[str, int]]:
        """Return what is told of other members, by their ids, as info.json describes it.

        `peers` are the transport's words of each, `direct` the raft node's of its own connections.
        """
        told = self.info.get(kind)
        if told is None or told["actor"] not in self.shm.names:
            return {}
        found, names = {}, told["words"]
        for slot in range(told["slots"]):
            first = told["first"] + slot * len(names)
            words = {
                name: self.shm.get(told["actor"], first + place) for place, name in enumerate(names)
            }
            if words["id"]:
                found[words["id"]] = words | {"slot": slot}
        return found

    def _direct_edges(self) -> list[EdgeSample]:
        """Return those between the raft node and other members."""
        found = []
        for member, words in self.of_peers("direct").items():
            peer = f"{member:x}"
            for ends, count, items, size, dropped in (
                (("raft-node", peer), "sent", "sent_items", "sent_bytes", words["dropped"]),
                ((peer, "raft-node"), "handled", "handled_items", "received_bytes", 0),
            ):
                found.append(
                    EdgeSample(
                        *ends,
                        sent=words[count],
                        handled=words[count],
                        depth=0,
                        dropped=dropped,
                        lost=0,
                        gaps=0,
                        sent_bytes=words[size],
                        sent_items=words[items],
                        handled_items=words[items],
                        stream=1,
                    )
                )
        return found


def undelivered(shm: SharedTable, receiver: str) -> Iterator[tuple[str, Record]]:
    """Yield (sender, its record) of what an actor was sent and has not handled, newest first."""
    position = shm.position(receiver)
    for sender in shm.names:
        depth = shm.edge_depth(sender, receiver)
        if not depth:
            continue
        sent = shm.slots[shm.edge(sender, receiver) + Edge.SENT]
        expected = sent - 1
        for record in reversed(records(shm, sender)):
            if record.kind != Kind.OUT or record.peer != position:
                continue
            if record.sequence != expected or expected < sent - depth:
                break
            expected -= 1
            yield sender, record


def doing_seconds(shm: SharedTable, name: str) -> float:
    """Return for how long an actor has been at its message, 0 when it is at none."""
    if not shm.get(name, Cell.TAG):
        return 0.0
    return max(0.0, (time.monotonic_ns() - shm.get(name, Cell.SINCE_NS)) / 1e9)


def exit_words(status: int) -> str:
    """Say how a process ended; `status` is waitpid's, 0 also when none has ended yet."""
    if os.WIFSIGNALED(status):
        return f"signal {os.WTERMSIG(status)}"
    return f"exit code {os.WEXITSTATUS(status)}"


def cpu_seconds(pid: int) -> float:
    """Return the CPU time a process has used, 0 if it is gone."""
    words = process_stat(pid)
    return (int(words[11]) + int(words[12])) / _TICKS_PER_SECOND if words else 0.0


def is_stopped(pid: int) -> bool:
    """Tell whether a process is stopped by a signal or a debugger."""
    words = process_stat(pid)
    return bool(words) and words[0] in "Tt"


def can_run(pid: int) -> bool:
    """Tell whether there is such a process, neither stopped nor dead."""
    words = process_stat(pid)
    return bool(words) and words[0] not in "TtZX"


def process_stat(pid: int) -> list[str]:
    """Return /proc/PID/stat from the state on; empty if there is no such process."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text() if pid else ""
    except OSError:
        return []
    return text[text.rindex(")") + 2 :].split() if text else []


def pss_bytes(pid: int) -> int:
    """Return a process's proportional share of memory (smaps_rollup's Pss), -1 if unreadable."""
    try:
        text = Path(f"/proc/{pid}/smaps_rollup").read_text() if pid else ""
    except OSError:
        return -1
    for line in text.splitlines():
        if line.startswith("Pss:"):
            return int(line.split()[1]) * 1024
    return -1
