"""Ends the streams and waiting calls of deleted users, whichever API they arrived on.

Other calls need nothing like it: they are authorized in the transaction that serves them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast
from weakref import WeakKeyDictionary

from trouped.api.auth.authenticator import Authenticator, Identity
from trouped.kv.auth.state import NOBODY
from trouped.kv.batch import Caller
from trouped.kv.errors import PERMISSION_DENIED
from trouped.net.grpc.call import Call
from trouped.net.grpc.router import Handler
from trouped.net.grpc.rpcs import Access, Rpc
from trouped.storage.read.reader import Reader


class OpenCalls:
    """One gateway's calls that can stay open indefinitely."""

    def __init__(
        self,
        guard: Authenticator,
        reader: Reader,
        applied_auth: Callable[[], int],
        soon: Callable[[Callable[[], None]], object],
    ) -> None:
        """`applied_auth()` returns the applier's `AuthState.packed` from shared memory."""
        self._guard = guard
        self._reader = reader
        self._applied_auth = applied_auth
        self._soon = soon
        self._calls: WeakKeyDictionary[Call, Caller] = WeakKeyDictionary()
        """Each call, with its caller as it was known when the call began."""
        guard.end_deleted = self._end_deleted

    def intercept(self, rpc: Rpc, handler: Handler) -> Handler:
        """The interceptor that notes these calls."""
        if rpc.access is Access.ANYONE or not (rpc.waits or rpc.signature.streams_responses):
            return handler

        def handle(call: Call, *request: bytes) -> Any:
            self.poll()  # an earlier deletion does not concern this call
            self._calls[call] = self._guard.known(call) or NOBODY
            return handler(call, *request)

        return handle

    def poll(self) -> None:
        """Notice changed users, which a gateway without requests or events would not."""
        if self._applied_auth() > self._guard.packed:
            with self._reader.view() as view:
                self._guard.refresh(view)

    def _end_deleted(self) -> None:
        for call, first in list(self._calls.items()):
            identity = cast("Identity | None", call.identity)
            if self._guard.is_deleted(first if identity is None else identity.caller):
                # This runs within a read, in which a handler cannot clean up.
                call.cut_off_and_notify_later(PERMISSION_DENIED, self._soon)
