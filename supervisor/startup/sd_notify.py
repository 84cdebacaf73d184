"""sd_notify(3): tells an init daemon that asks (NOTIFY_SOCKET) that the member serves or stops.

A message is one datagram and never waits.
"""

from __future__ import annotations

import socket
from typing import Final

from trouped.actors.shared.gateway_state import gateway_states
from trouped.supervisor.logs.sink import LogSink
from trouped.transport.shm.table import SharedTable

READY: Final = "READY=1"
STOPPING: Final = "STOPPING=1"


class InitDaemon:
    """What the init daemon has been told so far. Each state is told once."""

    def __init__(self, address: str, shm: SharedTable, sink: LogSink) -> None:
        """`address` is NOTIFY_SOCKET's: a path, or a name after an "@"; empty if nobody asks."""
        self._address = address
        self._sink = sink
        self._gateways = gateway_states(shm)
        self._waits_for_ready = bool(address)

    def look(self) -> None:
        """Tell that the member serves as soon as one of its gateways does."""
        if self._waits_for_ready and any(gateway.ready for gateway in self._gateways):
            self._waits_for_ready = not tell(self._address, READY, self._sink)

    def stopping(self) -> None:
        """Tell that the member stops."""
        self._waits_for_ready = False
        if self._address:
            tell(self._address, STOPPING, self._sink)


def tell(address: str, state: str, sink: LogSink) -> bool:
    """Send a state to NOTIFY_SOCKET's address; False if it is full: it is to be tried again."""
    path = "\0" + address[1:] if address.startswith("@") else address
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
        try:
            sender.sendto(state.encode(), path)
        except BlockingIOError:
            return False
        except OSError as error:
            sink.log("error", "failed to notify init daemon", error=str(error))
            return True
    sink.log("info", "successfully notified init daemon", state=state)
    return True
