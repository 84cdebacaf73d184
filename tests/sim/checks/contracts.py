"""Notes each use of a message, slot or file that the actor's contract does not declare."""

from __future__ import annotations

import os
import re
from fnmatch import fnmatch

from trouped.actors.contracts import CONTRACTS
from trouped.actors.shared.states import slot_names
from trouped.actors.simulated.scheduler import Scheduler
from trouped.actors.wire import kind
from trouped.storage.fs.quarantine import Cause
from trouped.transport.local.streams import Hello, Welcome


class ContractCheck:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.breaches: set[str] = set()

    @property
    def _actor(self) -> str:
        name = self._scheduler.thread.process.name
        return kind(name) if "/" not in name and kind(name) in CONTRACTS else ""

    def sent(self, receiver: str, message: object) -> None:
        declared = CONTRACTS[self._actor].sends.get(kind(receiver), ())
        if type(message) not in (Hello, Welcome, *declared):
            self.breaches.add(f"{self._actor} sends {type(message).__name__} to {receiver}")

    def shared_slots(self, owner: str, cells: memoryview):
        """Implement `Environment.shared_slots`."""
        actor = self._actor
        if actor in ("", owner):
            return cells.toreadonly()
        declared = CONTRACTS[actor].reads_slots.get(kind(owner), "").split()
        undeclared = {
            cell: f"{actor} reads {name} of {kind(owner)}"
            for cell, name in slot_names(kind(owner)).items()
            if name not in declared
        }
        return _CheckedSlots(cells, undeclared, self.breaches)

    def audit(self, event: str, arguments: tuple) -> None:
        """An audit hook of Python."""
        if event not in ("open", "os.rename", "os.remove") or not (actor := self._actor):
            return
        found = re.search(r"/member/([^/]+)(/snapshot\.|$)?", str(arguments[0]))
        if found is None or found[1] in tuple(Cause):
            return
        flags = arguments[2] if event == "open" else os.O_WRONLY
        # `Files.open` always asks for write access, and a nameless file changes no data.
        writes = flags & (os.O_WRONLY | os.O_CREAT) and (found[1], found[2]) != ("db", "")
        contract = CONTRACTS[actor]
        declared = contract.writes_files.split() + ([] if writes else contract.reads_files.split())
        if not any(fnmatch(found[1], pattern) for pattern in declared):
            self.breaches.add(f"{actor} {'writes' if writes else 'reads'} the file {found[1]}")


class _CheckedSlots:
    def __init__(self, cells: memoryview, undeclared: dict[int, str], breaches: set[str]) -> None:
        self._cells, self._undeclared, self._breaches = cells, undeclared, breaches

    def __getitem__(self, cell):
        if breach := self._undeclared.get(cell.start if type(cell) is slice else cell):
            self._breaches.add(breach)
        return self._cells[cell]
