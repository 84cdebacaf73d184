"""Passwords, hashed by bcrypt: tenths of a second each, so in a process of its own.

That yields to everybody else on the machine, and only so many passwords wait for it. One that was
right once is known again without it: a crowd of clients that comes back costs one hash a user. What
is kept for that is a keyed digest, in memory alone.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections import OrderedDict, deque
from collections.abc import Callable
from hashlib import blake2b
from typing import Any, Final

from trouped.api.v3.auth import PASSWORD_BYTES_MAX, Asker
from trouped.kv.errors import REQUEST_TOO_MANY_REQUESTS, TIMEOUT
from trouped.net.containment import guarded
from trouped.transport.local.log import Logger

PROGRAM: Final = "trouped.actors.gateway.admin.password_hasher"
WAITING_MAX: Final = 100_000
UNDER_WAY_MAX: Final = 16
RIGHT_KEPT: Final = 10_000
HASH_BYTES_MAX: Final = 255
"""What a frame has room for. A user may have been given anything for one; bcrypt's are shorter."""
DEATHS_MAX: Final = 10
"""Of the process, one after the other without a password hashed: who waits then is told so."""
COSTS: Final = range(4, 32)
DEFAULT_COST: Final = 10

Done = Callable[[bytes], None]
Job = tuple[bytes, Done, Asker, bytes]
"""The frame for the hasher, its callback, the caller, and a check's digest (else empty)."""


class Passwords:
    """Hashes and checks, one after the other, for whoever still waits by then."""

    def __init__(self, cost: int, loop: asyncio.AbstractEventLoop, log: Logger) -> None:
        self._cost = cost if cost in COSTS else DEFAULT_COST
        self._loop = loop
        self._log = log
        self._waiting: deque[Job] = deque()
        self._under_way: deque[Job] = deque()
        self._process: subprocess.Popen[bytes] | None = None
        self._received = b""
        self._deaths = 0
        self._key = os.urandom(32)
        self._right: OrderedDict[bytes, None] = OrderedDict()

    def hash(self, password: str, done: Done, asker: Asker) -> None:
        """Tell `done` what bcrypt makes of a password."""
        self._add(bytes((self._cost, 0)) + password.encode(), done, asker)

    def check(
        self, password: str, hashed: bytes, done: Callable[[bool], None], asker: Asker
    ) -> None:
        """Tell `done` whether a password is the one that was hashed."""
        secret = password.encode()[:PASSWORD_BYTES_MAX]
        digest = blake2b(hashed + b"\0" + secret, key=self._key).digest()
        if digest in self._right:
            self._right.move_to_end(digest)
            done(True)
            return

        def checked(answer: bytes) -> None:
            if answer == b"\1":
                self._right[digest] = None
                if len(self._right) > RIGHT_KEPT:
                    self._right.popitem(last=False)
            done(answer == b"\1")

        hashed = hashed[:HASH_BYTES_MAX]
        self._add(bytes((0, len(hashed))) + hashed + secret, checked, asker, digest)

    def _add(self, job: bytes, done: Done, asker: Asker, digest: bytes = b"") -> None:
        if len(self._waiting) >= WAITING_MAX:
            asker.fail(REQUEST_TOO_MANY_REQUESTS)
            return
        self._waiting.append((job, done, asker, digest))
        self._go_on()

    def _go_on(self) -> None:
        while self._waiting and len(self._under_way) < UNDER_WAY_MAX:
            frame, done, asker, digest = job = self._waiting.popleft()
            if asker.closed:
                continue
            if digest in self._right:  # verified for another client while this one waited
                guarded(asker, done, b"\1")()
            else:
                self._under_way.append(job)
                self._send(frame)

    def _send(self, job: bytes) -> None:
        if self._process is None:
            try:
                self._process = self._start()
            except OSError as error:
                self._give_up(str(error))
                return
        assert self._process.stdin is not None
        try:
            os.write(self._process.stdin.fileno(), len(job).to_bytes(4) + job)
        except BrokenPipeError:  # it has just ended: `_heard` begins anew
            return

    def _start(self) -> subprocess.Popen[bytes]:
        # In a session of its own: niceness may count only within one (autogroup).
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", PROGRAM],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        assert process.stdout is not None
        self._received = b""
        self._loop.add_reader(process.stdout.fileno(), self._heard, process)
        return process

    def _heard(self, process: Any) -> None:
        data = os.read(process.stdout.fileno(), 65536)
        if not data:
            self._ended(process)
            return
        self._received += data
        while len(self._received) >= 4:
            size = 4 + int.from_bytes(self._received[:4])
            if len(self._received) < size:
                break
            answer, self._received = self._received[4:size], self._received[size:]
            self._deaths = 0
            _, done, asker, _ = self._under_way.popleft()
            if not asker.closed:
                guarded(asker, done, answer)()
        self._go_on()

    def _ended(self, process: Any) -> None:
        """Begin anew with what it owes, if it does: it ends when idle, or was killed."""
        self._loop.remove_reader(process.stdout.fileno())
        process.stdin.close()
        process.stdout.close()
        process.wait()
        self._process = None
        self._deaths += bool(self._under_way)
        if self._deaths >= DEATHS_MAX:
            self._give_up(f"their process ends at once, the last one with {process.returncode}")
            return
        self._waiting.extendleft(reversed(self._under_way))
        self._under_way.clear()
        self._go_on()

    def _give_up(self, reason: str) -> None:
        """Refuse all who wait; the next one is tried for anew. Others need no passwords."""
        self._log.error("passwords can't be hashed", error=reason)
        self._deaths = 0
        jobs = [*self._under_way, *self._waiting]
        self._under_way.clear()
        self._waiting.clear()
        for _, _, asker, _ in jobs:
            if not asker.closed:
                asker.fail(TIMEOUT)
