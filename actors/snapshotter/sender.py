"""Sends snapshots from the leader to followers that have fallen behind its Raft log.

A snapshot is a file with a copy of the database. The raft node requests one for a follower with a
SendSnapshot message. One file serves all followers for which it is recent enough. peer_messages.py
describes the transfer protocol.

SnapshotSender owns no socket, and sends its messages through a callback. Its caller passes in the
time (CLOCK_MONOTONIC, in seconds) that drives its timers. Each call of `tick` works for about a
millisecond, and returns the time at which the next call is due.

Invariants:

- At most TRANSFERS_MAX peers are served at a time, each by one transfer.
- At most FILES_MAX snapshot files exist.
- The result of every SendSnapshot is reported by exactly one call of the `finished` callback,
  unless a new SendSnapshot for the same peer replaces the request first.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Generator
from dataclasses import field
from pathlib import Path
from typing import Final
from zlib import crc32

from trouped.actors.peering.codec import encode_peer
from trouped.actors.snapshotter.peer_messages import (
    CHUNK_BYTES,
    CHUNK_BYTES_MAX,
    RETRY_SECONDS,
    RETRY_SECONDS_MAX,
    SILENCE_SECONDS_MAX,
    WINDOW_CHUNKS,
    Accept,
    Ack,
    Chunk,
    Done,
    Message,
    Offer,
)
from trouped.base.records import slotted
from trouped.raft.messages import MsgSnap
from trouped.raft.state import Snapshot, SnapshotMetadata
from trouped.storage.db.database import DiskFullError
from trouped.storage.fs.files import Files
from trouped.storage.fs.gradual_removal import unlink_gradually
from trouped.storage.maintenance.snapshot import SnapshotFile, make, recheck

TRANSFERS_MAX: Final = 16
FILES_MAX: Final = 2
RATE_BYTES_MAX: Final = 512 << 20
"""The limit on the total rate of all snapshot transfers, in bytes per second.

The limit leaves room for Raft on a 10 Gbit/s link. On a slower link, the send window keeps the
queue short.
"""
FAST_BYTES: Final = 8 << 20
FAST_SECONDS: Final = 0.5
"""A transfer that moves FAST_BYTES within this time uses the largest chunks, which cost less CPU.

On a slow link, a large chunk would not be acknowledged before the retry timer fires.
"""
BURST_SECONDS: Final = 0.01
LINGER_SECONDS: Final = 30.0
STALLED_SECONDS_MAX: Final = 600.0
"""A transfer fails if the receiver responds but makes no progress for this long."""

Finished = Callable[[int, int, bool, str], None]


@slotted(eq=False)
class _File:
    """An open snapshot file. `unused_since` is the last time that a transfer needed it."""

    facts: SnapshotFile
    descriptor: int
    unused_since: float


@slotted(kw_only=True, eq=False)
class _Transfer:
    """The transfer of one file to one peer. Invariant: `acked <= sent <= reached <= size`.

    The peer has all bytes before `acked`. `reached` is the highest value that `sent` has had;
    `sent` moves back for a retransmission.
    """

    id: int
    to: int
    file: _File
    payload: bytes
    began: float
    last_heard: float
    advanced: float
    repeat_at: float
    acked: int = 0
    sent: int = 0
    reached: int = 0
    accepted: bool = False
    rewound: bool = False
    chunk_bytes: int = CHUNK_BYTES
    timed_at: float = 0.0
    timed_bytes: int = 0
    """The bytes acknowledged since `timed_at`, which show the speed of the link."""
    pause: float = RETRY_SECONDS


@slotted
class SenderCounts:
    """Counters of the sender's work, which the actor publishes as metrics."""

    made: int = 0
    sent_bytes: int = 0
    repeated: int = 0
    ignored: int = 0
    making_seconds: list[float] = field(default_factory=list)
    sending_seconds: list[tuple[int, float]] = field(default_factory=list)
    """(peer ID, duration) for each successful transfer."""


class SnapshotSender:
    """Creates snapshot files and streams them to followers, with retries and a rate limit."""

    def __init__(
        self,
        directory: Path,
        files: Files,
        emit: Callable[[int, Message], bool],
        finished: Finished,
        *,
        leftover: Path | None = None,
        rate: int = RATE_BYTES_MAX,
    ) -> None:
        """Create a sender that keeps snapshot files in `directory`.

        - `emit(to, message)` sends a message to a peer, or drops it.
        - `finished(to, index, ok, reason)` reports the result of a SendSnapshot.
        - `leftover` is a file created by an earlier process. It is reused if it is intact.
        """
        self._directory = directory
        self._storage = files
        self._emit = emit
        self._finished = finished
        self._leftover = leftover
        self._rate = rate
        self._ids = random.SystemRandom()
        self._files: list[_File] = []
        self._waiting: dict[int, MsgSnap] = {}
        self._transfers: dict[int, _Transfer] = {}
        self._making: Generator[None, None, SnapshotFile | None] | None = None
        self._making_began = 0.0
        self._next_chunk = 0.0
        self.counts = SenderCounts()

    def __len__(self) -> int:
        return len(self._waiting) + len(self._transfers)

    @property
    def is_copying(self) -> bool:
        """Whether a snapshot file is being made, which keeps a database file open."""
        return self._making is not None

    def receivers(self) -> list[int]:
        """Return the IDs of the peers that are being sent a file or are waiting for one."""
        return [*self._waiting, *self._transfers]

    def start(self, message: MsgSnap, now: float) -> None:
        """Start sending `message.to` a snapshot at least as new as the one in the MsgSnap."""
        to = message.to
        self._waiting.pop(to, None)
        # A restarted raft node or a new term may repeat the request. The old transfer is dropped,
        # but the peer keeps the bytes that it has received.
        if to in self._transfers:
            self._forget(self._transfers[to], now)
        if len(self) >= TRANSFERS_MAX:
            self._finished(to, message.snapshot.metadata.index, False, "too many transfers")
            return
        fitting = [file for file in self._files if _fits(file.facts, message)]
        if fitting:
            newest = max(fitting, key=lambda file: file.facts.index)
            self._begin(message, newest, now)
        else:
            self._waiting[to] = message

    def received(self, sender: int, body: object, now: float) -> None:
        """Handle a receiver's response. One that matches no transfer is counted and ignored."""
        transfer = self._transfers.get(sender)
        if not isinstance(body, Accept | Ack | Done) or transfer is None or body.id != transfer.id:
            self.counts.ignored += 1
            return
        if isinstance(body, Done):
            self._end(transfer, body.ok, body.reason, now)
        elif isinstance(body, Accept):
            self._accepted(transfer, body.offset, now)
        else:
            self._acked(transfer, body.offset, now)

    def tick(self, now: float) -> float | None:
        """Create snapshot files, send their chunks, and retry stalled transfers.

        Returns the time at which to call this method again, or None if there is nothing to do.
        """
        self._step_making(now)
        for transfer in list(self._transfers.values()):
            self._run_timers(transfer, now)
        self._send_chunks(now)
        self._drop_unused(now)
        return self._next_time(now)

    def close(self) -> None:
        """Stop all work. Finished files stay on disk for the next process to reuse."""
        if self._making is not None:
            self._making.close()
        for file in self._files:
            self._storage.close(file.descriptor)
        self._files.clear()

    # --- files ------------------------------------------------------------------------------------

    def _step_making(self, now: float) -> None:
        if self._making is None:
            if not self._waiting or not self._can_add_file(now):
                return
            self._making_began = now
            if self._leftover is not None:
                self._making = recheck(self._leftover, self._storage)
            else:
                self._making = make(self._directory, self._storage)
        try:
            next(self._making)
        except StopIteration as stop:
            self._made(stop.value, now)
        except DiskFullError:
            self._making = None
            self._refuse_waiting("no space for the snapshot file")

    def _made(self, facts: SnapshotFile | None, now: float) -> None:
        self._making = None
        rechecked, self._leftover = self._leftover, None
        if facts is None:  # the leftover file is damaged
            assert rechecked is not None
            self._storage.unlink(rechecked)
            return
        if rechecked is None:
            self.counts.made += 1
            self.counts.making_seconds.append(now - self._making_began)
        file = _File(facts, self._storage.open(facts.path), now)
        self._files.append(file)
        waiting, self._waiting = self._waiting, {}
        for to, message in waiting.items():
            if _fits(facts, message):
                self._begin(message, file, now)
            elif rechecked is not None:
                self._waiting[to] = message
            else:
                reason = "the receiver is not in the snapshot's configuration"
                if facts.holds_member(to):
                    reason = "the database is behind the log"
                self._finished(to, facts.index, False, reason)

    def _can_add_file(self, now: float) -> bool:
        """Delete idle files, then return whether another file may be created."""
        self._drop_unused(now, linger=0.0)
        return len(self._files) < FILES_MAX

    def _refuse_waiting(self, reason: str) -> None:
        waiting, self._waiting = self._waiting, {}
        for to, message in waiting.items():
            self._finished(to, message.snapshot.metadata.index, False, reason)

    def _drop_unused(self, now: float, linger: float = LINGER_SECONDS) -> None:
        used = {id(transfer.file) for transfer in self._transfers.values()}
        for file in list(self._files):
            if id(file) in used:
                file.unused_since = now
            elif now - file.unused_since >= linger:
                self._files.remove(file)
                self._storage.close(file.descriptor)
                if linger:
                    unlink_gradually(file.facts.path, self._storage)
                else:  # the space is needed right away
                    self._storage.unlink(file.facts.path)

    # --- transfers --------------------------------------------------------------------------------

    def _begin(self, message: MsgSnap, file: _File, now: float) -> None:
        facts = file.facts
        metadata = SnapshotMetadata(facts.index, facts.term, facts.conf_state)
        own = MsgSnap(
            message.to, message.from_, message.term, Snapshot(message.snapshot.data, metadata)
        )
        transfer = _Transfer(
            id=self._ids.getrandbits(63),
            to=message.to,
            file=file,
            payload=encode_peer(own),
            began=now,
            last_heard=now,
            advanced=now,
            repeat_at=now,
            timed_at=now,
        )
        self._transfers[message.to] = transfer
        self._run_timers(transfer, now)

    def _accepted(self, transfer: _Transfer, offset: int, now: float) -> None:
        transfer.last_heard = now
        if not 0 <= offset <= transfer.file.facts.size:
            self.counts.ignored += 1
            return
        if not transfer.accepted or offset != transfer.acked:
            # The offset may be below `acked` if the receiver restarted and lost unsynced data.
            transfer.accepted = True
            transfer.acked = transfer.sent = offset
            transfer.reached = max(transfer.reached, offset)
            self._advanced(transfer, now)
        elif not transfer.rewound:  # every chunk after a gap causes an Accept; rewind only once
            transfer.rewound = True
            if transfer.sent > offset:
                self.counts.repeated += 1
            transfer.sent = offset
        self._send_chunks(now)

    def _acked(self, transfer: _Transfer, offset: int, now: float) -> None:
        transfer.last_heard = now
        if not transfer.accepted or not transfer.acked <= offset <= transfer.reached:
            self.counts.ignored += 1
        elif offset > transfer.acked:
            _adapt_chunks(transfer, offset - transfer.acked, now)
            transfer.acked = offset
            transfer.sent = max(transfer.sent, offset)
            self._advanced(transfer, now)
            self._send_chunks(now)

    def _advanced(self, transfer: _Transfer, now: float) -> None:
        transfer.advanced = now
        transfer.rewound = False
        transfer.pause = RETRY_SECONDS
        transfer.repeat_at = now + transfer.pause

    def _run_timers(self, transfer: _Transfer, now: float) -> None:
        """Resend the Offer if the transfer has stalled, and fail it after a timeout."""
        if now - transfer.last_heard >= SILENCE_SECONDS_MAX:
            self._end(transfer, False, "no answer", now)
        elif now - transfer.advanced >= STALLED_SECONDS_MAX:
            self._end(transfer, False, "no progress", now)
        elif now >= transfer.repeat_at:
            facts = transfer.file.facts
            transfer.repeat_at = now + transfer.pause
            transfer.pause = min(2 * transfer.pause, RETRY_SECONDS_MAX)
            transfer.rewound = False
            transfer.chunk_bytes = CHUNK_BYTES
            self._emit(
                transfer.to, Offer(transfer.id, facts.size, facts.checksum, transfer.payload)
            )

    def _send_chunks(self, now: float) -> None:
        """Send chunks to the peers round-robin, within the rate limit and their send windows."""
        self._next_chunk = max(self._next_chunk, now - BURST_SECONDS)
        ready = [transfer for transfer in self._transfers.values() if _may_send(transfer)]
        while ready and self._next_chunk <= now:
            for transfer in list(ready):
                if self._next_chunk > now:
                    break
                if not self._send_chunk(transfer):
                    ready.clear()
                    break
                if not _may_send(transfer):
                    ready.remove(transfer)

    def _send_chunk(self, transfer: _Transfer) -> bool:
        file, offset = transfer.file, transfer.sent
        length = min(transfer.chunk_bytes, file.facts.size - offset)
        data = self._storage.pread(file.descriptor, length, offset)
        assert len(data) == length, f"{file.facts.path} has been truncated"
        self._next_chunk += length / self._rate
        if not self._emit(transfer.to, Chunk(transfer.id, offset, crc32(data), data)):
            return False  # dropped locally; the retry timer recovers
        transfer.sent += length
        transfer.reached = max(transfer.reached, transfer.sent)
        self.counts.sent_bytes += length
        return True

    def _end(self, transfer: _Transfer, ok: bool, reason: str, now: float) -> None:
        self._forget(transfer, now)
        if ok:
            self.counts.sending_seconds.append((transfer.to, now - transfer.began))
        self._finished(transfer.to, transfer.file.facts.index, ok, reason)

    def _forget(self, transfer: _Transfer, now: float) -> None:
        del self._transfers[transfer.to]
        transfer.file.unused_since = now

    def _next_time(self, now: float) -> float | None:
        times = [transfer.repeat_at for transfer in self._transfers.values()]
        if self._making is not None or (self._waiting and len(self._files) < FILES_MAX):
            times.append(now)
        if any(map(_may_send, self._transfers.values())):
            times.append(self._next_chunk)
        times += [file.unused_since + LINGER_SECONDS for file in self._files]
        return min(times, default=None)


def _fits(facts: SnapshotFile, message: MsgSnap) -> bool:
    return facts.index >= message.snapshot.metadata.index and facts.holds_member(message.to)


def _adapt_chunks(transfer: _Transfer, acked_bytes: int, now: float) -> None:
    transfer.timed_bytes += acked_bytes
    if transfer.timed_bytes >= FAST_BYTES:
        is_fast = now - transfer.timed_at <= FAST_SECONDS
        transfer.chunk_bytes = CHUNK_BYTES_MAX if is_fast else CHUNK_BYTES
        transfer.timed_at, transfer.timed_bytes = now, 0


def _may_send(transfer: _Transfer) -> bool:
    window_end = transfer.acked + WINDOW_CHUNKS * transfer.chunk_bytes
    return transfer.accepted and transfer.sent < min(transfer.file.facts.size, window_end)
