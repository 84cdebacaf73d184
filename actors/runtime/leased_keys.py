"""Finds the keys that the end of a lease deletes, because its request names only the lease."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from trouped.actors.runtime.decoding import Action

PUTS_KEPT: Final = 1024


class LeasedKeys:
    """Tells one breakpoint or fault which leases have a key with its prefix."""

    def __init__(self, data_dir: Path, prefix: bytes) -> None:
        self._directory = data_dir / "member" / "db"
        self._prefix = prefix
        self._recent: dict[bytes, int] = {}  # leases by key, from puts that may not be applied yet

    def deleted_by(self, actions: Sequence[Action]) -> dict[int, bytes]:
        """Return such a key for each lease that these actions end. Pass messages in order."""
        for action in actions:
            if action.concerns(self._prefix):
                self._remember(action)
        if not (ended := {action.lease for action in actions if action.ends_lease}):
            return {}
        recent = {lease: key for key, lease in self._recent.items() if lease in ended}
        return recent | self._stored(ended)

    def _remember(self, action: Action) -> None:
        assert action.key is not None
        if action.verb in ("put", "del"):
            self._recent.pop(action.key, None)
        if action.lease:
            self._recent[action.key] = action.lease
            if len(self._recent) > PUTS_KEPT:
                del self._recent[next(iter(self._recent))]

    def _stored(self, leases: set[int]) -> dict[int, bytes]:
        # Imported late, because the supervisor imports this module and needs no SQLite.
        from trouped.storage.db.database import exists, open_current
        from trouped.storage.db.leases import load_lease_key
        from trouped.storage.db.queries import Queries

        if not exists(self._directory):
            return {}
        _, connection = open_current(self._directory)
        with closing(connection):
            queries = Queries(connection)
            keys = {lease: load_lease_key(queries, lease, self._prefix) for lease in leases}
        return {lease: key for lease, key in keys.items() if key and key.startswith(self._prefix)}
