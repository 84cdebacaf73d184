"""Faults that only the supervisor can inject: signals to children, and slow, failing or full disks.

They require --enable-faults. This code runs on the supervisor's control thread and on timer
threads. Signals are sent through a pidfd, so a reused pid can never receive one by mistake.
"""

from __future__ import annotations

import errno
import json
import os
import signal
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from trouped.actors.runtime.faults import (
    FOR_SECONDS_MAX,
    REFUSED,
    BadFaultError,
    number_of,
    seconds_of,
)
from trouped.supervisor.faults import pidfd

DISK_FILE: Final = "disk-faults"
"""The file in the run directory that describes the current disk fault to storage.fs.faults."""
SYNCING: Final = ("raft-node", "applier", "snapshotter")
"""The actors that call fsync.

The raft node syncs the Raft log, the applier syncs when the SQLite WAL is reset, and the
snapshotter syncs at WAL checkpoints.
"""


class SupervisorFaults:
    """Injects the faults that the supervisor carries out: signals to children, and disk faults.

    `pid_of` takes a child's name and returns its pid, or 0 if the child is not running.
    """

    def __init__(self, run_dir: Path, pid_of: Callable[[str], int], *, enabled: bool) -> None:
        self._disk = run_dir / DISK_FILE
        self._pid_of = pid_of
        self._enabled = enabled
        self._disk_number = 0
        self._crashing: dict[str, float] = {}
        self._frozen: dict[str, tuple[int, threading.Timer]] = {}
        self._lock = threading.Lock()
        """Guards `_frozen`, which timer threads also modify."""

    def order(self, request: dict[str, Any]) -> dict[str, Any]:
        """Handle the `fault` control command: inject the fault that `request` describes.

        The request's keys are `verb` (the kind of fault), `actor`, `for` (the duration in seconds),
        `ms` and `at_start`. The reply holds the `pid` that was signalled, the duration `for`, or an
        `error`. The fsync faults may be limited to one actor, but `disk-full` always applies to the
        whole member.
        """
        if not self._enabled:
            return {"error": REFUSED}
        try:
            return self._inject(request.get("verb"), request, seconds_of(request))
        except BadFaultError as error:
            return {"error": str(error)}

    def _inject(self, verb: Any, request: dict[str, Any], seconds: float) -> dict[str, Any]:
        if verb in ("kill", "freeze", "resume"):
            return self._signal(str(verb), str(request.get("actor")), seconds)
        if verb == "crash" and request.get("at_start"):
            return self._crash_at_start(str(request.get("actor")), seconds)
        if verb == "heal":
            self._crashing.clear()
            for actor in tuple(self._frozen):
                self._thaw(actor)
        disk_faults: dict[Any, dict[str, Any]] = {
            "fsync-slow": {
                "sync_seconds": number_of(request, "ms", 100.0, FOR_SECONDS_MAX * 1000) / 1000
            },
            "fsync-fail": {"sync_errno": errno.EIO},
            "disk-full": {"growth_errno": errno.ENOSPC},
            "heal": {},
        }
        if verb not in disk_faults:
            return {"error": f"no such fault: {verb!r}"}
        actor = "" if verb == "heal" else request.get("actor") or ""
        return self._break_disk(
            disk_faults[verb] | self._actor_filter(str(verb), str(actor)), seconds
        )

    def _actor_filter(self, verb: str, actor: str) -> dict[str, Any]:
        """Return the fields that limit a disk fault to one actor. Raises BadFaultError."""
        if not actor:
            return {}
        if verb == "disk-full":
            raise BadFaultError("disk-full applies to the whole member, not to one actor")
        try:
            self._pid_of(actor)
        except KeyError:
            raise BadFaultError(f"no actor {actor!r}") from None
        if actor not in SYNCING:
            raise BadFaultError(f"{verb} does not apply to {actor}: it syncs no file")
        return {"actor": actor}

    def crashes_at_start(self, actor: str) -> bool:
        """Return whether the actor must crash at startup, because of an injected fault.

        Thread-safe.
        """
        return time.monotonic() < self._crashing.get(actor, 0.0)

    def _crash_at_start(self, actor: str, seconds: float) -> dict[str, Any]:
        """Kill an actor, and make every restart of it crash at startup for the next `seconds`."""
        try:
            self._pid_of(actor)
        except KeyError:
            return {"error": f"no actor {actor!r}"}
        self._crashing[actor] = time.monotonic() + seconds
        self._signal("kill", actor, seconds)  # if it is not running, it is about to start anyway
        return {"for": seconds}

    def _signal(self, verb: str, actor: str, seconds: float) -> dict[str, Any]:
        try:
            pid = self._pid_of(actor)
        except KeyError:
            return {"error": f"no actor {actor!r}"}
        try:
            descriptor = pidfd.open_process(pid) if pid else -1
        except ProcessLookupError:
            descriptor = -1
        if descriptor < 0 or self._pid_of(actor) != pid:
            return {"error": f"{actor} does not run"}
        if verb != "kill":
            self._thaw(actor)  # cancel any earlier freeze
        if verb == "freeze":
            _send(descriptor, signal.SIGSTOP)
            self._thaw_later(actor, descriptor, seconds)
            return {"pid": pid, "for": seconds}
        _send(descriptor, signal.SIGKILL if verb == "kill" else signal.SIGCONT)
        os.close(descriptor)
        return {"pid": pid}

    def _thaw_later(self, actor: str, descriptor: int, seconds: float) -> None:
        timer = threading.Timer(seconds, self._thaw, (actor, descriptor))
        timer.daemon = True
        with self._lock:
            self._frozen[actor] = descriptor, timer
        timer.start()

    def _thaw(self, actor: str, only: int | None = None) -> None:
        """Resume an actor that a `freeze` fault has stopped.

        Each freeze has its own pidfd for the actor, so the pidfd identifies the freeze. If `only`
        is given, the actor is resumed only if that pidfd belongs to its current freeze. The timer
        that ends a freeze passes `only`, so that it cannot end a later freeze of the same actor.
        """
        with self._lock:
            frozen = self._frozen.get(actor)
            if frozen is None or only not in (None, frozen[0]):
                return
            del self._frozen[actor]
            descriptor, timer = frozen
            timer.cancel()
            _send(descriptor, signal.SIGCONT)
            os.close(descriptor)

    def _break_disk(self, order: dict[str, Any], seconds: float) -> dict[str, Any]:
        partial = self._disk.with_suffix(".new")
        partial.write_text(json.dumps(order))
        partial.rename(self._disk)
        self._disk_number += 1
        timer = threading.Timer(seconds, self._heal_disk, (self._disk_number,))
        timer.daemon = True
        timer.start()
        return {"for": seconds}

    def _heal_disk(self, number: int) -> None:
        if number == self._disk_number:
            self._disk.unlink(missing_ok=True)


def _send(descriptor: int, number: signal.Signals) -> None:
    with suppress(ProcessLookupError):
        pidfd.send_signal(descriptor, number)
