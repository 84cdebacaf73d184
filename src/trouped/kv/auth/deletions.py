"""Tells which users have been deleted, even if their names are in use again.

A gateway sees only some of the auth states, so it can miss the absence of a user. The state machine
therefore keeps a record of recent deletions. The record is in no hash and no backup, and no result
of a request depends on it, because etcd and releases up to 0.7 do not keep it.

The record has a gap after a snapshot from such a release, and in a migration's copy. Deletions are
then inferred from the two auth states on either side of the gap.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Final

import msgpack

from trouped.etcdpb.auth_pb2 import Role, User
from trouped.kv.auth.state import AuthState

DELETIONS_ROW: Final = "deleted_users"
DELETIONS_MAX: Final = 1000


@dataclass(slots=True)
class Deletions:
    """Deleted users. None is missing whose auth revision is in (`since`, `through`]."""

    since: int = 0
    through: int = 0
    revisions: dict[bytes, int] = field(default_factory=dict)
    """The auth revision of each name's last deletion, by a digest, since a name can be long."""

    @classmethod
    def decode(cls, rows: Mapping[str, bytes]) -> Deletions:
        """Return the record among the stored rows, or an empty one."""
        row = rows.get(DELETIONS_ROW)
        return cls() if row is None else cls(*msgpack.unpackb(row)[:3])

    def encode(self) -> bytes:
        """Return the row to store."""
        row: bytes = msgpack.packb((self.since, self.through, self.revisions))
        return row

    def revision_of(self, name: str) -> int:
        """Return the auth revision at which a user of this name was last deleted, or 0."""
        return self.revisions.get(_digest(name), 0)

    def advance(self, revision: int, deleted: str | None) -> None:
        """Record the change that has led to an auth revision, and the user that it has deleted."""
        if self.through != revision - 1:
            self.since = revision - 1
        self.through = revision
        if deleted is not None:
            self.revisions[_digest(deleted)] = revision
            self.trim()

    def learn(self, stored: Deletions, before: AuthState, after: AuthState) -> None:
        """Add the deletions that the store has recorded, and infer any that it has missed."""
        for digest, revision in stored.revisions.items():
            self.revisions[digest] = max(revision, self.revisions.get(digest, 0))
        if not (stored.since <= before.revision and after.revision <= stored.through):
            for name in _possibly_deleted(before, after):
                self.revisions[_digest(name)] = after.revision

    def trim(self) -> None:
        """Forget the oldest deletions beyond the limit."""
        for digest in sorted(self.revisions, key=self.revisions.__getitem__)[:-DELETIONS_MAX]:
            self.since = max(self.since, self.revisions.pop(digest))


def _digest(name: str) -> bytes:
    return sha256(name.encode(errors="surrogatepass")).digest()[:8]


def _possibly_deleted(before: AuthState, after: AuthState) -> Iterator[str]:
    """Yield the users that are gone, or that may have been created again with another password.

    Each change takes one auth revision. A new password is thus known to be a mere change if too few
    revisions are unexplained for deleting the user, adding it, and granting its roles.
    """
    users, roles = before.users, before.roles
    unexplained = after.revision - before.revision
    unexplained -= len(users.keys() - after.users.keys()) + len(roles.keys() - after.roles.keys())
    unexplained -= sum(_user_changes(users.get(name), now) for name, now in after.users.items())
    unexplained -= sum(_role_changes(roles.get(name), now) for name, now in after.roles.items())
    for name, old in users.items():
        new = after.users.get(name)
        if new is None or (
            new.password != old.password
            and unexplained + _user_changes(old, new) >= 1 + _user_changes(None, new)
        ):
            yield name


def _user_changes(old: User | None, new: User) -> int:
    """Return a lower bound on the changes that turn one user into another."""
    if old is None:
        return 1 + len(new.roles)
    return (old.password != new.password) + len(set(new.roles) - set(old.roles))


def _role_changes(old: Role | None, new: Role) -> int:
    """Return a lower bound on the changes that turn one role into another."""
    return 1 + len(new.keyPermission) if old is None else int(old != new)
