"""Tokens: what a client brings with each call instead of its password (--auth-token).

A *simple* token is 16 random letters and the log index of the entry that made it known to all
members; what is kept of it, in the log and in the database, is a digest. A *JWT* is signed and says
itself whose it is (jwt_tokens.py).
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from hashlib import sha256
from math import inf
from string import ascii_letters
from typing import Final, Protocol

from trouped.api.auth.token_ages import TokenAges
from trouped.kv.auth.management import decode_used
from trouped.kv.auth.state import TOKEN_ROW
from trouped.kv.errors import INVALID_AUTH_TOKEN, EtcdError

LETTERS: Final = 16
TTL_SECONDS: Final = 300
KEEP_ALL: Final = 1 << 40
"""The TTL in requests that add or renew tokens. With the real one the state machine would delete
other tokens by comparing their stamps with the proposer's (see token_ages.py)."""


class Users(Protocol):
    """What a read of the database says of users and roles."""

    @property
    def auth(self) -> int | None:
        """AuthState.packed; None if nothing was ever changed."""

    def auth_rows(self, prefix: str) -> Mapping[str, bytes]:
        """Return the rows whose names begin with a prefix."""


class Source(Users, Protocol):
    """One read transaction, as far as it is asked who somebody is."""

    @property
    def applied_index(self) -> int:
        """The index of the last entry in it."""


class TokenAheadError(EtcdError):
    """A token of an entry that this member may not have applied yet."""

    def __init__(self) -> None:
        super().__init__(INVALID_AUTH_TOKEN)


class Tokens(Protocol):
    """One kind of token."""

    def find(self, token: str, source: Source, now: float) -> tuple[str, int | None, float]:
        """Return whose a token is, the auth revision it says, and when it ends, used or not.

        `now` and the end are seconds of CLOCK_BOOTTIME. Raises EtcdError if it is invalid.
        """


class SimpleTokens:
    """Tokens that the database knows, for `ttl` seconds after they were used last."""

    def __init__(self, ttl: int) -> None:
        self.ttl = ttl
        self.ages = TokenAges()

    def find(self, token: str, source: Source, now: float) -> tuple[str, int | None, float]:
        """See Tokens. Raises TokenAheadError if the database may yet come to know it."""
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


def new_letters() -> str:
    """Return what begins a new simple token."""
    return "".join(random.SystemRandom().choices(ascii_letters, k=LETTERS))


def digest(letters: str) -> bytes:
    """Return what is kept of a simple token."""
    return sha256(letters.encode()).digest()


def tokens_of(text: str, ttl: int) -> Tokens:
    """Return the kind of token that --auth-token names; `ttl` in seconds is for simple ones.

    Raises ValueError with etcd's text.
    """
    kind, _, options = text.partition(",")
    if kind != "jwt":
        return SimpleTokens(ttl or TTL_SECONDS)
    from trouped.api.auth.jwt_tokens import JwtTokens

    return JwtTokens(options)
