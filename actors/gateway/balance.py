"""Which gateway takes new clients: one listening socket is shared, and the kernel is not fair.

A gateway with clearly more connections than the least loaded living one leaves new clients to the
others. The least loaded one that lives always accepts, so nobody waits for long; a
frozen or dead gateway is not counted, so nobody waits for it.

A *standby* takes clients while none of the others lives. Where it has a core to run on it takes its
share of many as well; a few stay together, for what comes at one gateway travels in one batch.
Addresses that serve pages alone are the other way round: the standby has them, so that no scrape
holds up clients, and the others only while no standby lives.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from trouped.actors.shared.gateway_state import GatewayState, GatewayStateWriter
from trouped.actors.shared.process_state import ProcessState
from trouped.base.records import slotted
from trouped.transport.shm.table import SharedTable, State

SLACK_CONNECTIONS: Final = 4
SLACK_SHARE: Final = 8
TOGETHER_CONNECTIONS: Final = 16  # as many stay at one gateway: smaller batches cost puts more
LIVING_SECONDS: Final = 0.25  # two turns of a gateway's loop and a half
PATIENCE_SECONDS: Final = 2.0  # a standby that starts with the member lets the others come up


@slotted
class _Other:
    """Another gateway, with the last `turns` that was seen and when it changed."""

    state: GatewayState
    process: ProcessState
    is_standby: bool
    turns: int = -1
    moved: float = 0.0


class Balance:
    """One gateway's view of the others, by the board. Knows no clock."""

    def __init__(
        self, shm: SharedTable, name: str, standbys: Collection[str] = (), *, shares: bool = False
    ) -> None:
        """`standbys` are the names of all gateways that stand by; `shares` says they may share."""
        self._shared = GatewayStateWriter(shm, name)
        self._others = [
            _Other(GatewayState(shm, other), ProcessState(shm, other), other in standbys)
            for other in shm.names
            if other.startswith("gateway-") and other != name
        ]
        self._stands_by = name in standbys
        self._shares = shares
        self._patient = self._stands_by and ProcessState(shm, name).incarnation <= 1
        self._patient_until: float | None = None
        self._living: list[GatewayState] = []
        self._helping: list[GatewayState] = []
        self._standby_lives = False
        self._shared.connections = 0

    def tick(self, now: float) -> None:
        """See who else lives, and show that this one does; called ten times a second.

        Loops of an actor won't do: they move too while it waits for something in good order.
        """
        self._shared.turns += 1
        if self._patient_until is None:
            self._patient_until = now + PATIENCE_SECONDS
        self._patient = self._patient and now < self._patient_until
        living = []
        for other in self._others:
            turns = other.state.turns
            if turns != other.turns:  # at first sight too: it lives until it stands still
                if other.turns >= 0 and not other.is_standby:
                    self._patient = False  # it has come up
                other.turns, other.moved = turns, now
            up = other.process.pid and other.process.state == State.RUNNING
            if up and now - other.moved < LIVING_SECONDS:
                living.append(other)
        self._standby_lives = any(other.is_standby for other in living)
        self._living = [
            other.state
            for other in living
            if not other.is_standby and (self._stands_by or other.state.ready)
        ]
        self._helping = [other.state for other in living if other.is_standby and other.state.ready]

    def tell(self, connections: int) -> None:
        """Tell the others how many clients there are here."""
        self._shared.connections = connections

    def may_accept(self, connections: int) -> bool:
        """Tell the others how many clients there are here, and whether one more is welcome."""
        self.tell(connections)
        others = self._living
        if self._shares and not self._stands_by and connections >= TOGETHER_CONNECTIONS:
            others = others + self._helping
        if not others:
            return not self._patient
        least = min([other.connections for other in others])
        if self._stands_by:
            return self._shares and connections <= least >= TOGETHER_CONNECTIONS
        return connections <= least + max(SLACK_CONNECTIONS, least // SLACK_SHARE)

    def may_take_pages(self) -> bool:
        """Whether connections to addresses that serve only pages are welcome here."""
        return self._stands_by or not self._standby_lives
