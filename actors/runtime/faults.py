"""The actor's side of `troupectl fault`, for members started with --enable-faults.

Fault requests arrive on the control socket. A fault that must run on the actor's own thread is
queued in its mailbox as a Fault message. Faults that affect the messages between two actors are
implemented in transport.local.edge_faults.

Every fault expires. Its duration is the request's `for` field, in seconds and at most
FOR_SECONDS_MAX, or FOR_SECONDS by default. It ends early if the actor's process does. Its hits are
counted in the ledger, under the request's `id` (transport/local/fault_ledger.py).
"""

from __future__ import annotations

import ctypes
import mmap
import os
from collections.abc import Callable, Mapping
from typing import Any, Final, Protocol

from trouped.actors.messages import Noise
from trouped.actors.runtime.instrumentation import FLUSH_TAG, Observer
from trouped.actors.wire import WIRE
from trouped.base.records import message
from trouped.environment import Event, env
from trouped.faults.verbs import (
    DELAY_SECONDS_MAX,
    FLOOD_MAX,
    FOR_SECONDS_MAX,
    HOG_BYTES_MAX,
    SLOW_SECONDS_MAX,
)
from trouped.transport.local.edge_faults import VERBS, EdgeFaults, Rule
from trouped.transport.local.fault_ledger import REPLACED, Entry, Ledger, LedgerError
from trouped.transport.local.streams import Links

FOR_SECONDS: Final = 10.0
CRASH_SECONDS: Final = 0.05
SUSPEND_POLL_SECONDS: Final = 0.005
FLOOD_COUNT: Final = 1000
HOG_BYTES: Final = 256 << 20
HOG_STEP_BYTES: Final = 4 << 20
NOISE_BYTES: Final = 100
FLOOD_STEP: Final = 256
"""A flooding actor signals progress to the watchdog after this many messages."""
SLOW_ONE_IN: Final = 50
"""With --p99, one message in this many is delayed. That is 2%, enough to raise the p99.

Only messages from other actors count, because the histogram of handler times excludes Flush and
Tick.
"""
REFUSED: Final = "start the member with --enable-faults"
_TAGS: Final = {cls.__name__: tag for tag, cls in WIRE.items()}


class BadFaultError(ValueError):
    """A fault request is invalid. The error text gives the reason."""

    def answer(self) -> dict[str, Any]:
        """Return the control response. `invalid` says that repeating the request cannot help."""
        return {"error": str(self), "invalid": True}


def seconds_of(request: Mapping[str, Any]) -> float:
    """Return the duration of a requested fault. Raises BadFaultError."""
    given = request.get("for")
    seconds = FOR_SECONDS if given is None else float(given)
    if not 0 < seconds <= FOR_SECONDS_MAX:
        raise BadFaultError(f"a fault lasts between 0 and {FOR_SECONDS_MAX:g} s, not {seconds:g} s")
    return seconds


def number_of(request: Mapping[str, Any], name: str, default: float, most: float) -> float:
    """Return a request's numeric argument, which must be in (0, most]. Raises BadFaultError."""
    given = request.get(name)
    number = default if given is None else float(given)
    if not 0 < number <= most:
        raise BadFaultError(f"{name} must be above 0 and at most {most:g}, not {number:g}")
    return number


def _tag_of(request: Mapping[str, Any]) -> int:
    kind = request.get("type") or ""
    if kind and kind not in _TAGS:
        raise BadFaultError(f"no such message: {kind!r}")
    return _TAGS[kind] if kind else 0


class InjectedFaultError(Exception):
    """Raised in an actor by the `crash` fault."""


@message
class Fault:
    """A local message that makes the actor's own thread run the fault `verb` for `seconds`.

    The `flood` fault instead sends `count` messages to the actor `to`.
    """

    verb: str
    entry: Entry
    seconds: float = 0.0
    to: str = ""
    count: int = 0


class FaultTarget(Protocol):
    """The parts of an Actor that fault injection needs."""

    links: Links
    observer: Observer

    def inject(self, message: Any) -> None:
        """Queue a local message. Thread-safe."""

    def note_progress(self) -> None:
        """Signal progress to the supervisor's watchdog."""


def hold_memory(size: int, until: float, release: Event) -> None:
    """Allocate and touch `size` bytes, and free them at `until` (CLOCK_MONOTONIC) or on `release`.

    Memory is allocated in steps, so that the actor's thread keeps running. If an allocation fails,
    the rest is skipped. The kernel decides whether to kill any process.
    """
    areas: list[mmap.mmap] = []
    kind = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS
    try:
        while size > 0 and not release.is_set() and env.monotonic() < until:
            step = min(size, HOG_STEP_BYTES)
            try:
                area = mmap.mmap(-1, step, flags=kind)
            except OSError:
                break
            areas.append(area)
            # ctypes releases the GIL. Page faults can be slow, above all in a virtual machine.
            ctypes.memset(ctypes.addressof(ctypes.c_char.from_buffer(area)), 1, step)
            size -= step
        release.wait(max(0.0, until - env.monotonic()))
    finally:
        for area in areas:
            area.close()


def _spin(entry: Entry) -> None:
    while env.monotonic() < entry.until:
        pass


class ActorFaults:
    """Accepts fault requests for one actor and tracks its active faults."""

    def __init__(self, actor: FaultTarget, name: str, ledger: Ledger | None) -> None:
        """Without a ledger, every request is refused."""
        self._actor = actor
        self._name = name
        self._ledger = ledger
        self._hogs: dict[Entry, Event] = {}  # setting the event frees the memory
        self._rules: dict[Entry, Rule] = {}
        self._hang_entry: Entry | None = None  # of a hang that waits for its message
        self._hang_tag = 0
        self._slow_entry: Entry | None = None
        self._slow_seconds = 0.0
        self._slow_one_in = 1
        self._slow_seen = 0
        self._verbs: dict[str, Callable[[dict[str, Any], float], dict[str, Any]]] = {
            "crash": self._crash,
            "suspend": self._queue_fault,
            "hang": self._hang,
            "resume": self._resume,
            "slow": self._slow,
            "flood": self._flood,
            "hog": self._hog,
            "heal": self._heal,
            "release": self._release,
            **dict.fromkeys(VERBS, self._edge),
        }

    def order(self, request: dict[str, Any]) -> dict[str, Any]:
        """Handle the control command `fault`: {verb, for, ...}. Runs on the control thread."""
        if self._ledger is None:
            return {"error": REFUSED}
        verb = self._verbs.get(str(request.get("verb")))
        if verb is None:
            return {"error": f"no such fault: {request.get('verb')!r}"}
        try:
            return verb(request, seconds_of(request))
        except BadFaultError as error:
            return error.answer()
        except LedgerError as error:
            return {"error": str(error)}

    def run_fault(self, fault: Fault) -> None:
        """Execute a fault on the actor's own thread, unless it has ended while it waited."""
        entry = fault.entry
        if env.monotonic() >= entry.until:
            return
        entry.last_until(env.monotonic() + fault.seconds)
        if fault.verb == "flood":
            self._send_noise(fault)
            return
        entry.hit()
        if fault.verb == "crash":
            raise InjectedFaultError("told to crash")
        if fault.verb == "hang":
            _spin(entry)
        while env.monotonic() < entry.until:
            env.sleep(SUSPEND_POLL_SECONDS)
            self._actor.note_progress()

    def _send_noise(self, fault: Fault) -> None:
        noise = Noise(b"\0" * NOISE_BYTES)
        for number in range(fault.count):
            if number % FLOOD_STEP == 0:
                if fault.entry.has_ended_early:
                    break
                self._actor.note_progress()
            self._actor.links.send(fault.to, noise)
            fault.entry.hit()
        fault.entry.last_until(env.monotonic())

    def before(self, tag: int) -> None:
        """Apply an active `hang` or `slow` fault before a message with this tag is handled."""
        now = env.monotonic()
        hang, slow = (
            entry if entry is not None and now < entry.until else None
            for entry in (self._hang_entry, self._slow_entry)
        )
        if hang is None and slow is None:
            self._actor.observer.fault = None
        if hang is not None and tag == self._hang_tag:
            hang.hit()
            _spin(hang)
        if slow is not None and (tag < FLUSH_TAG or self._slow_one_in == 1):
            if self._slow_seen % self._slow_one_in == 0:
                slow.hit()
                env.sleep(self._slow_seconds)
            self._slow_seen += 1

    # --- fault requests ---------------------------------------------------------------------------

    def _record(
        self, request: dict[str, Any], seconds: float, suffix: str = "", **options: Any
    ) -> Entry:
        assert self._ledger is not None
        description = request.get("id", ""), request["verb"], self._name + suffix
        return self._ledger.add(*description, seconds, options, pid=os.getpid())

    def _end(self, *verbs: str) -> None:
        """End this actor's faults that have one of these verbs."""
        assert self._ledger is not None
        self._ledger.end(lambda found: found.pid == os.getpid() and found.verb in verbs)

    def _queue_fault(self, request: dict[str, Any], seconds: float) -> dict[str, Any]:
        self._actor.inject(Fault(request["verb"], self._record(request, seconds), seconds))
        return {"for": seconds}

    def _crash(self, request: dict[str, Any], _: float) -> dict[str, Any]:
        """Crash after a short delay, so that the response to this request is sent first."""
        fault = Fault("crash", self._record(request, FOR_SECONDS_MAX))

        def crash() -> None:
            env.sleep(CRASH_SECONDS)
            self._actor.inject(fault)

        env.start_thread("crash", crash)
        return {"in": CRASH_SECONDS}

    def _hang(self, request: dict[str, Any], seconds: float) -> dict[str, Any]:
        """Make the actor busy-loop, either now or when a message of the requested type arrives."""
        tag = _tag_of(request)
        if not tag:
            return self._queue_fault(request, seconds)
        entry = self._record(request, seconds, type=request["type"])
        if self._hang_entry is not None:
            self._hang_entry.end(REPLACED)
        self._hang_tag, self._hang_entry = tag, entry
        self._actor.observer.fault = self.before
        return {"for": seconds, "type": request["type"]}

    def _resume(self, _: dict[str, Any], __: float) -> dict[str, Any]:
        self._end("suspend", "hang", "flood")
        return {}

    def _slow(self, request: dict[str, Any], seconds: float) -> dict[str, Any]:
        name = "ms" if request.get("p99_ms") is None else "p99_ms"
        wait = number_of(request, name, 10.0, SLOW_SECONDS_MAX * 1000)
        entry = self._record(request, seconds, "", **{name: wait})
        if self._slow_entry is not None:
            self._slow_entry.end(REPLACED)
        self._slow_entry = entry
        self._slow_one_in = 1 if name == "ms" else SLOW_ONE_IN
        self._slow_seen = 0
        self._slow_seconds = wait / 1000
        self._actor.observer.fault = self.before
        return {"for": seconds, name: wait}

    def _flood(self, request: dict[str, Any], _: float) -> dict[str, Any]:
        to = self._neighbour(request)
        if not to:
            raise BadFaultError("a flood needs a receiver: FROM:TO")
        count = int(number_of(request, "count", FLOOD_COUNT, FLOOD_MAX))
        entry = self._record(request, FOR_SECONDS_MAX, f":{to}", count=count)
        self._actor.inject(Fault("flood", entry, FOR_SECONDS_MAX, to, count))
        return {"count": count}

    def _hog(self, request: dict[str, Any], seconds: float) -> dict[str, Any]:
        given = request.get("bytes")
        size = HOG_BYTES if given is None else int(given)
        if not 0 < size <= HOG_BYTES_MAX:
            raise BadFaultError(f"a hog takes between 1 and {HOG_BYTES_MAX} bytes, not {size}")
        entry = self._record(request, seconds, bytes=size)
        self._drop_ended()
        self._hogs[entry] = env.event()
        held = (size, entry.until, self._hogs[entry])
        env.start_thread("hog", hold_memory, *held)
        entry.hit()
        return {"for": seconds, "bytes": size}

    def _heal(self, request: dict[str, Any], seconds: float) -> dict[str, Any]:
        self._end(*self._verbs)
        return self._release(request, seconds)

    def _release(self, _: dict[str, Any], __: float) -> dict[str, Any]:
        self._drop_ended()
        return {}

    def _drop_ended(self) -> None:
        """Undo the hogs and edge faults that have ended. Other faults poll their ledger entries."""
        now = env.monotonic()
        for entry in [entry for entry in self._hogs if entry.until <= now]:
            self._hogs.pop(entry).set()
        self._rules = {entry: rule for entry, rule in self._rules.items() if entry.until > now}
        faults = self._actor.links.faults
        if faults is not None:
            faults.rules = tuple(self._rules.values())

    def _edge(self, request: dict[str, Any], seconds: float) -> dict[str, Any]:
        links = self._actor.links
        receiver, tag = self._neighbour(request), _tag_of(request)
        ratio = number_of(request, "ratio", 1.0, 1.0)
        ms = number_of(request, "ms", 100.0, DELAY_SECONDS_MAX * 1000)
        options = {name: request[name] for name in ("type", "ratio", "ms") if request.get(name)}
        entry = self._record(request, seconds, f":{receiver}", **options)
        rule = Rule(request["verb"], receiver, tag, entry.until, ratio, ms / 1000, entry.hit)
        faults = links.faults or EdgeFaults(env.monotonic, env.random().random)
        self._drop_ended()
        self._rules[entry] = rule
        faults.rules = tuple(self._rules.values())
        links.faults = faults
        return {"for": seconds}

    def _neighbour(self, request: dict[str, Any]) -> str:
        """Return the receiver that a request names, or "" for all. Raises BadFaultError."""
        to = str(request.get("to") or "")
        if to and not self._actor.links.has(to):
            raise BadFaultError(f"{to!r} is no neighbour of this actor")
        return to
