"""Auth tokens, which a client sends with each call instead of its password (--auth-token).

A *simple* token is 16 random letters plus the index of the Raft log entry that registered it with
all members. The Raft log and the database store only a digest of it. A *JWT* is signed and contains
the user name itself (see jwt_tokens.py).
"""

import re
from collections.abc import Mapping
from hashlib import sha256
from math import inf
from string import ascii_letters
from typing import Final, Protocol

from trouped.api.auth.token_ages import TokenAges
from trouped.environment import env
from trouped.kv.auth.management import decode_used
from trouped.kv.auth.state import TOKEN_ROW
from trouped.kv.errors import INVALID_AUTH_TOKEN, EtcdError

LETTERS: Final = 16
TTL_SECONDS: Final = 300
KEEP_ALL: Final = 1 << 40
"""A TTL so long that no token exceeds it, sent in the requests that add or renew tokens.

When the state machine applies such a request, it also deletes the tokens whose timestamps are too
old relative to the request's timestamp and TTL. Those timestamps come from the clocks of different
members, which may disagree (see token_ages.py). This TTL disables the deletion.
"""
_SIMPLE_TOKEN: Final = re.compile(rf"[A-Za-z]{{{LETTERS}}}\.[0-9]+")


class Users(Protocol):
    """The part of a read transaction that provides users and roles."""

    @property
    def auth(self) -> int | None:
        """The auth revision and the enabled flag in one integer (`AuthState.packed`).

        It is None if users, roles and the flag have never been changed.
        """

    def auth_rows(self, prefix: str) -> Mapping[str, bytes]:
        """Return the stored users, roles or tokens whose record names start with `prefix`."""


class Source(Users, Protocol):
    """The part of a read transaction that is needed to look up a token."""

    @property
    def applied_index(self) -> int:
        """The index of the last Raft log entry that the transaction reflects."""


class TokenAheadError(EtcdError):
    """The token depends on a Raft log entry that this member may not have applied yet."""

    def __init__(self) -> None:
        super().__init__(INVALID_AUTH_TOKEN)


class Tokens(Protocol):
    """A token provider: simple tokens or JWTs."""

    def find(self, token: str, source: Source, now: float) -> tuple[str, int | None, float]:
        """Return a token's user name, its auth revision if it has one, and its hard expiry time.

        The token expires at that time whether or not it is used. `now` and the expiry time are
        CLOCK_BOOTTIME in seconds. Raises EtcdError if the token is invalid.
        """

    def may_have_issued(self, token: str) -> bool:
        """Return False if a token cannot have come from a login. This grants no access."""


class SimpleTokens:
    """Tokens stored in the database, which expire `ttl` seconds after their last use."""

    def __init__(self, ttl: int) -> None:
        self.ttl = ttl
        self.ages = TokenAges()

    def find(self, token: str, source: Source, now: float) -> tuple[str, int | None, float]:
        """Look up a token (see `Tokens.find`).

        Raises TokenAheadError if the token names a Raft log entry that `source` has not applied
        yet.
        """
        letters, _, index = token.partition(".")
        if not (index.isascii() and index.isdigit()) or len(index) > 20:
            raise EtcdError(INVALID_AUTH_TOKEN)
        for value in source.auth_rows(TOKEN_ROW + digest(letters).hex()).values():
            name, stamp = decode_used(value)
            if self.ages.age(stamp, now) < self.ttl:
                return name, None, inf
        if int(index) > source.applied_index:
            raise TokenAheadError
        raise EtcdError(INVALID_AUTH_TOKEN)

    def may_have_issued(self, token: str) -> bool:
        """Return whether a token has the right form. A revoked one leaves no other trace."""
        return _SIMPLE_TOKEN.fullmatch(token) is not None


def new_letters() -> str:
    """Return the random part of a new simple token."""
    return "".join(env.random().choices(ascii_letters, k=LETTERS))


def digest(letters: str) -> bytes:
    """Return the digest that is stored in place of a simple token's random part."""
    return sha256(letters.encode()).digest()
