"""How a scenario reaches a member. `troupectl` implements it, with its TLS and login flags."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Protocol, TypeVar

from google.protobuf.message import Message

M = TypeVar("M", bound=Message)


class CallError(Exception):
    """A member could not be reached, or refused a call. The text gives the reason."""


class Connection(Protocol):
    """A connection to one member. It never retries a call."""

    async def open(self) -> None:
        """Connect and log in, unless the connection is open. Raises CallError."""

    def stream(self, method: str, request: Message, response: type[M]) -> AsyncIterator[M]:
        """Send one request of an RPC such as "KV/Put", and yield its responses.

        Raises CallError.
        """

    def close(self) -> None:
        """Disconnect, which cancels the open calls. `open` connects again."""


Connect = Callable[[str], Connection]
"""Returns a new, unopened connection to an endpoint."""


async def unary(connection: Connection, method: str, request: Message, response: type[M]) -> M:
    """Connect if necessary, and return a call's response. Raises CallError."""
    await connection.open()
    found = [each async for each in connection.stream(method, request, response)]
    if len(found) != 1:
        raise CallError(f"expected one response, received {len(found)}")
    return found[0]
