"""Runs simulated processes one at a time, and moves the virtual clock from event to event.

Each simulated thread is a greenlet that runs until it waits. The caller's own code counts as a
thread too: whenever it waits, the scheduler runs everything else.
"""

import asyncio
import gc
import select
import sys
from asyncio.tasks import _swap_current_task  # type: ignore[attr-defined]
from collections.abc import Callable
from contextlib import suppress
from heapq import heappop, heappush
from itertools import count
from math import inf
from typing import Any, Final

from greenlet import getcurrent, greenlet

from trouped.environment import Random

WAKE_SECONDS: Final = 0.00005
"""The shortest wait. Without it, a loop that polls would keep the clock from moving."""
_Running = tuple[asyncio.AbstractEventLoop | None, asyncio.Task[Any] | None]


class Killed(SystemExit):
    """Unwinds the threads of a process that has ended. asyncio lets only a SystemExit through."""


class Machine:
    """The clocks and the address that the processes of a member share."""

    def __init__(self, address: str = "127.0.0.1") -> None:
        self.address = address
        self.booted_at = -1000.0
        """The virtual time at which the monotonic clock was zero."""
        self.clock_rate = 1.0
        """How fast the monotonic clock runs."""
        self.unix_offset = 1_800_000_000.0
        """The time of day, minus the virtual time."""


class Process:
    """A simulated process. It ends when its first thread does, or when any thread raises."""

    def __init__(self, name: str, machine: Machine) -> None:
        self.name = name
        self.machine = machine
        self.is_alive = True
        self.error: BaseException | None = None
        self.frozen_until = 0.0
        self.threads: dict[Thread, None] = {}
        self.at_exit: dict[object, Callable[[], object]] = {}
        """For each resource that the process holds, the function that releases it."""


class Thread:
    """A simulated thread. Implements `environment.Thread`."""

    def __init__(self, scheduler: Scheduler, process: Process, name: str) -> None:
        self.process = process
        self.name = name
        self.greenlet: Any = None  # None for the caller's own code
        self.waits = 0  # identifies the current wait, so that a late wake-up is ignored
        self.ended = Event(scheduler)

    def is_alive(self) -> bool:
        """Return whether the thread is still running."""
        return not self.ended.is_set()

    def join(self, timeout: float | None = None) -> None:
        """Wait until the thread has ended."""
        self.ended.wait(timeout)


class Event:
    """A flag for which a simulated thread can wait. Implements `environment.Event`."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._is_set = False
        self._waiting: dict[Thread, None] = {}

    def is_set(self) -> bool:
        """Return the flag."""
        return self._is_set

    def set(self) -> None:
        """Set the flag, and wake all waiting threads."""
        self._is_set = True
        for thread in self._waiting:
            self._scheduler.wake(thread)

    def clear(self) -> None:
        """Reset the flag."""
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the flag is set; return False after a timeout."""
        if not self._is_set:
            thread = self._scheduler.thread
            self._waiting[thread] = None
            try:
                self._scheduler.suspend(inf if timeout is None else timeout)
            finally:
                del self._waiting[thread]
        return self._is_set


class Scheduler:
    """The virtual clock, and the queue of what happens next."""

    def __init__(self, seed: int) -> None:
        self.now = 0.0
        self.random = Random(seed)
        self.latency: Callable[[], float] = lambda: WAKE_SECONDS
        """Returns how long a woken thread waits for a CPU."""
        self.thread = self._caller = Thread(self, Process("test", Machine()), "main")
        """The thread that is running."""
        self._queue: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []
        self._numbers = count()
        self._epoll = select.epoll()
        self._readers: dict[int, Callable[[], object]] = {}
        self._processes: dict[Process, None] = {}
        self._is_running = False

    def after(self, seconds: float, action: Callable[..., object], *arguments: Any) -> None:
        """Call `action` later, outside any process. It must not wait."""
        heappush(self._queue, (self.now + seconds, next(self._numbers), action, arguments))

    def when_readable(self, descriptor: int, action: Callable[[], object]) -> None:
        """Call `action` once, outside any process, as soon as a real descriptor is readable."""
        self._readers[descriptor] = action
        try:
            self._epoll.modify(descriptor, select.EPOLLIN | select.EPOLLONESHOT)
        except FileNotFoundError:
            self._epoll.register(descriptor, select.EPOLLIN | select.EPOLLONESHOT)

    def spawn(self, name: str, machine: Machine, main: Callable[[], object]) -> Process:
        """Start a process."""
        process = Process(name, machine)
        self._processes[process] = None
        self.start_thread(process, "main", main)
        return process

    def start_thread(self, process: Process, name: str, job: Callable[[], object]) -> Thread:
        """Start a thread in a process."""
        thread = Thread(self, process, name)

        def run() -> None:
            try:
                job()
            except BaseException as error:  # it becomes the process's exit status
                if isinstance(error, KeyboardInterrupt):
                    raise
                process.error = process.error or error

        thread.greenlet = greenlet(run)
        process.threads[thread] = None
        self.wake(thread)
        return thread

    def kill(self, process: Process) -> None:
        """End a process, as SIGKILL does. A process cannot kill itself."""
        if process.is_alive:
            process.error = Killed()
            self._end(process)

    def close(self) -> None:
        """Kill all processes."""
        for process in [*self._processes, self._caller.process]:
            self.kill(process)
        self._queue.clear()
        self._readers.clear()
        self._epoll.close()

    def suspend(self, seconds: float = inf, descriptor: int = -1) -> None:
        """Stop the running thread until it is woken, time is up, or the descriptor is readable."""
        thread = self.thread
        if not thread.process.is_alive:
            raise Killed
        waits = thread.waits
        if seconds < inf:
            seconds /= thread.process.machine.clock_rate
            self.after(max(seconds, WAKE_SECONDS), self._resume, thread, waits)
        if descriptor >= 0:
            self.when_readable(
                descriptor, lambda: self.after(self.latency(), self._resume, thread, waits)
            )
        running = _leave_asyncio()
        try:
            if thread is self._caller:
                self._run_others()
            else:
                thread.greenlet.parent.switch()
        finally:
            _return_to_asyncio(running)

    def wake(self, thread: Thread) -> None:
        """End a thread's current wait."""
        self.after(self.latency(), self._resume, thread, thread.waits)

    def _run_others(self) -> None:
        assert not self._is_running, "a scheduled action must not wait"
        caller, waits = self._caller, self._caller.waits
        collects, hooks = gc.isenabled(), sys.get_asyncgen_hooks()
        gc.disable()  # finalizers would run at moments that the seed does not decide
        self._is_running = True
        try:
            while caller.waits == waits:
                for descriptor, _ in self._epoll.poll(0):
                    self._readers.pop(descriptor)()
                assert self._queue, "every thread waits, and none has a timeout"
                when, _, action, arguments = heappop(self._queue)
                if when > self.now:
                    self.now = when
                action(*arguments)
        finally:
            self._is_running = False
            sys.set_asyncgen_hooks(*hooks)
            if collects:
                gc.enable()

    def _resume(self, thread: Thread, waits: int) -> None:
        process = thread.process
        if waits != thread.waits or not process.is_alive:
            return
        if process.frozen_until > self.now:
            self.after(process.frozen_until - self.now + WAKE_SECONDS, self._resume, thread, waits)
            return
        thread.waits += 1
        if thread is self._caller:
            return
        self._enter(thread, thread.greenlet.switch)
        if thread.greenlet.dead:
            del process.threads[thread]
            thread.ended.set()
            if thread.name == "main" or process.error is not None:
                self._end(process)

    def _enter(self, thread: Thread, switch: Callable[..., object], *arguments: object) -> None:
        before, self.thread = self.thread, thread
        thread.greenlet.parent = getcurrent()
        try:
            switch(*arguments)
        finally:
            self.thread = before

    def _end(self, process: Process) -> None:
        process.is_alive = False
        self._processes.pop(process, None)
        error, running = process.error, _leave_asyncio()
        while process.threads:
            thread, _ = process.threads.popitem()
            with suppress(Killed):  # a thread that has not begun cannot catch it
                self._enter(thread, thread.greenlet.throw, Killed)
            thread.ended.set()
        process.error = error
        _return_to_asyncio(running)
        while process.at_exit:
            _, release = process.at_exit.popitem()
            release()


def _leave_asyncio() -> _Running:
    """Clear and return the running loop and task. asyncio keeps them for each OS thread."""
    loop = asyncio._get_running_loop()
    task = None if loop is None else _swap_current_task(loop, None)
    asyncio._set_running_loop(None)
    return loop, task


def _return_to_asyncio(running: _Running) -> None:
    loop, task = running
    asyncio._set_running_loop(loop)
    if loop is not None:
        _swap_current_task(loop, task)
