"""Notifies the init daemon through NOTIFY_SOCKET when the member is ready or stopping.

See sd_notify(3). Each message is one datagram, and sending never blocks.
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
    """Sends READY=1 and STOPPING=1 to the init daemon, each at most once."""

    def __init__(self, address: str, shm: SharedTable, sink: LogSink) -> None:
        """Prepare to send notifications to `address`, which is the value of NOTIFY_SOCKET.

        The address is a socket path, or "@" followed by an abstract socket name. If it is empty,
        nothing is sent.
        """
        self._address = address
        self._sink = sink
        self._gateways = gateway_states(shm)
        self._waits_for_ready = bool(address)

    def poll(self) -> None:
        """Send READY=1 as soon as any gateway is ready."""
        if self._waits_for_ready and any(gateway.ready for gateway in self._gateways):
            self._waits_for_ready = not notify_init_daemon(self._address, READY, self._sink)

    def stopping(self) -> None:
        """Send STOPPING=1."""
        self._waits_for_ready = False
        if self._address:
            notify_init_daemon(self._address, STOPPING, self._sink)


def notify_init_daemon(address: str, state: str, sink: LogSink) -> bool:
    """Send a state such as READY=1 to the init daemon's socket at `address`.

    Returns False if the socket's buffer is full, in which case the caller should retry.
    """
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
