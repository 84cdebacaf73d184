"""--initial-root-password-file: enables authentication before a gateway accepts any connection.

Gateway 0 of every member proposes the requests (kv/auth/initial_root.py), and each gateway waits
until its own database shows the result.
"""

from collections.abc import Callable
from typing import Final

from trouped.actors.gateway.admin.passwords import Passwords
from trouped.actors.gateway.dispatcher import LocalDispatcher
from trouped.actors.gateway.kv.own_requests import Outcome
from trouped.api.auth.root_password import read_root_password
from trouped.base.start_error import StartError
from trouped.kv.auth.initial_root import needs_root, root_requests
from trouped.kv.batch import Op
from trouped.kv.errors import Status
from trouped.transport.local.log import Logger

RETRY_SECONDS: Final = 1.0
_ROOT: Final = "root to be created"
_NO_EFFECT: Final = (
    "--initial-root-password-file has no effect, because this cluster has had other users or "
    "roles: start without it, create root if necessary, and run `etcdctl auth enable`"
)


class InitialRoot:
    """Creates root, if `path` names a password file and the cluster has never had users."""

    def __init__(
        self,
        path: str,
        local: LocalDispatcher,
        passwords: Passwords,
        log: Logger,
        on_created: Callable[[], None] | None,
    ) -> None:
        self._on_created = on_created
        self._path = path
        self._local = local
        self._passwords = passwords
        self._log = log
        self._in_flight = False
        self._retry_at = 0.0
        self.error = ""
        self.awaited = self._find_awaited() if path else ""
        """What must happen before clients are accepted, or "" if nothing."""

    def poll(self, now: float, *, proposes: bool) -> None:
        """Update `awaited`, and propose the requests if they are due.

        The gateway's session must be open, so that the database is at least as new as the gateway.
        """
        self.awaited = self._find_awaited()
        if self.awaited == _ROOT and proposes and not self._in_flight and now >= self._retry_at:
            self._retry_at = now + RETRY_SECONDS
            try:
                password = read_root_password(self._path)
            except StartError as error:  # no client is accepted until the file is usable
                self.error = str(error)
                return
            self._in_flight = True
            self._passwords.hash(password, self._propose, Outcome(self._finished))

    def _find_awaited(self) -> str:
        guard = self._local.guard
        with self._local.reader.view() as view:
            guard.refresh(view)
            state = guard.full_state(view)
            if needs_root(state):
                return _ROOT
        if not state.enabled:
            self.error = _NO_EFFECT
            return "authentication to be enabled"
        return ""

    def _propose(self, password_hash: bytes) -> None:
        self._log.info("creating the user root, and enabling authentication")
        *first, last = root_requests(password_hash)
        for request in first:  # these fail if another member was faster
            self._local.proposals.add(Op.AUTH, request, Outcome())
        self._local.proposals.add(Op.AUTH, last, Outcome(self._finished))

    def _finished(self, error: Status | None) -> None:
        self._in_flight, self.error = False, error.text if error else ""
        if error is None and self._on_created is not None:
            self._on_created()
