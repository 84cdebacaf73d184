"""Who makes a call, and what that one may read.

Rules:
1. Users and roles are those of the newest read transaction that was looked at (`look`): what is
   served from a view is checked by a state at least as new.
2. What writes is checked when it is applied. The gateway only says who asks, and as of which state;
   if that has changed meanwhile the log refuses, and the gateway looks again and proposes again.
3. A token is looked up once, not for each call; what was found holds for one state of users and
   roles.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from math import inf
from typing import Any, Final

from trouped.api.auth.tokens import Source, Tokens, Users
from trouped.kv.auth.ranges import NOTHING, interval
from trouped.kv.auth.state import NOBODY, UNASKED, USERS_AND_ROLES, AuthState
from trouped.kv.batch import Caller

IDENTITIES_MAX: Final = 10_000
TOKEN_BYTES_MAX: Final = 8192
TOKENS_BYTES_MAX: Final = 8 << 20
"""Of all identities together: who has no right to anything may bring any token."""
STRAY_SECONDS: Final = 1.0
"""How long an identity holds whose token has another one in the table."""
_UNKNOWN: Final = -1


class Identity:
    """What all calls with one token share; `caller` and `reads` are as of the state `packed`.

    They hold until `ends`, in seconds of the guard's clock.
    """

    __slots__ = ("caller", "ends", "header", "packed", "reads", "token", "used")

    def __init__(self, token: str, header: bytes = b"") -> None:
        self.token = token
        self.header = header
        self.caller: Caller = NOBODY
        self.packed = _UNKNOWN
        self.reads = NOTHING
        self.used = 0.0
        self.ends = inf


class Authenticator:
    """Users, roles and tokens as one gateway knows them. Keep `now` at CLOCK_BOOTTIME."""

    def __init__(self, tokens: Tokens, *, by_certificate: bool = False) -> None:
        """`by_certificate`: who brings no token is whom the client's certificate names."""
        self.tokens = tokens
        self.state = AuthState()
        self.packed = self.state.packed
        self.on = False
        self.now = 0.0
        self.changed: Callable[[], None] = lambda: None
        """Is told that users, roles or permissions are others."""
        self._by_certificate = by_certificate
        self._identities: dict[bytes, Identity] = {}
        self._token_bytes = 0
        self._asked_at = 0.0  # which tokens were used

    def look(self, source: Users) -> None:
        """Take what a read transaction says, unless something newer was seen."""
        packed = source.auth
        if packed is not None and packed > self.packed:
            rows = source.auth_rows(USERS_AND_ROLES) if packed & 1 else None
            self.state = AuthState(packed, rows)
            self.packed, self.on = packed, self.state.enabled
            self.changed()

    def whole_state(self, source: Source) -> AuthState:
        """Return users and roles also while nobody has to be checked by them."""
        return self.state if self.on else AuthState(self.packed, source.auth_rows(USERS_AND_ROLES))

    # --- callers ----------------------------------------------------------------------------------

    def identify(self, fields: Mapping[bytes, bytes]) -> Identity | None:
        """Return who a call with these headers is of, None if it has no token."""
        token = fields.get(b"token", fields.get(b"authorization"))
        if token is None:
            return None
        found = self._identities.get(token)
        if found is None:
            if len(token) > TOKEN_BYTES_MAX:
                token = b""
            self._token_bytes += len(token)
            if len(self._identities) >= IDENTITIES_MAX or self._token_bytes > TOKENS_BYTES_MAX:
                for known in self._identities.values():  # connections still have them
                    known.packed = _UNKNOWN
                self._identities.clear()
                self._token_bytes = len(token)
            text = token.decode("utf-8", "replace").removeprefix("Bearer ")
            found = self._identities[token] = Identity(text, token)
        return found

    def known(self, call: Any) -> Caller | None:
        """Return who makes a call; None if its token has to be looked up."""
        identity: Identity | None = getattr(call, "identity", None)
        if identity is None:
            name = getattr(call, "certificate_name", "") if self._by_certificate else ""
            return (name, self.state.revision) if name else NOBODY
        if identity.packed != self.packed or identity.ends <= self.now:
            return None
        identity.used = self.now
        return identity.caller

    def caller(self, call: Any, source: Source) -> Caller:
        """Return who makes a call. Raises EtcdError for a token that is not valid."""
        found = self.known(call)
        if found is not None:
            return found
        identity: Identity = call.identity
        name, revision, identity.ends = self.tokens.find(identity.token, source, self.now)
        identity.caller = name, self.state.revision if revision is None else revision
        identity.reads = self.state.readable(identity.caller)
        identity.packed, identity.used = self.packed, self.now
        kept = self._identities.setdefault(identity.header, identity)
        if kept is not identity:  # the table was emptied; `take_used` sees what is in it alone
            kept.caller, kept.reads, kept.ends = identity.caller, identity.reads, identity.ends
            kept.packed, kept.used = identity.packed, identity.used
            identity.ends = min(identity.ends, self.now + STRAY_SECONDS)
        return identity.caller

    def callers(self, answers: Sequence[Any]) -> list[Caller] | None:
        """Return who asks for each request of a batch; None while nobody is asked who he is."""
        if not self.on:
            return None
        known, packed, now = self.known, self.packed, self.now
        callers = []
        for answer in answers:
            identity = getattr(answer, "identity", None)
            if identity is not None and identity.packed == packed and identity.ends > now:
                callers.append(identity.caller)
            else:
                callers.append(known(answer) or UNASKED)
        return callers

    def take_used(self) -> list[str]:
        """Return the tokens used since this was asked last; others have to be looked up again."""
        since, self._asked_at = self._asked_at, self.now
        used = []
        for identity in self._identities.values():
            if identity.packed == self.packed:
                if identity.used >= since:
                    used.append(identity.token)
                else:
                    identity.packed = _UNKNOWN
        return used

    def may_read(self, call: Any, key: bytes) -> bool:
        """Tell whether it is known already that a caller may read a key: the usual case."""
        identity: Identity | None = call.identity
        if identity is None or identity.packed != self.packed or identity.ends <= self.now:
            return False
        identity.used = self.now
        return identity.reads.holds(key)

    def may_still_read(self, call: Any, key: bytes) -> bool:
        """Tell whether who was known before may read a key now, whatever became of his token."""
        if not self.on:
            return True
        identity: Identity | None = call.identity
        name, _ = identity.caller if identity is not None else self.known(call) or NOBODY
        return self.state.may_read(name, *interval(key, b""))

    # --- checks -----------------------------------------------------------------------------------

    def check_known(self, call: Any, source: Source) -> None:
        """Raise EtcdError unless a user makes the call, if anybody has to."""
        if self.on:
            self.state.check_known(self.caller(call, source))

    def check_root(self, call: Any, source: Source) -> None:
        """Raise EtcdError unless who makes the call may do everything."""
        if self.on:
            self.state.check_root(self.caller(call, source))

    def check_keys(self, call: Any, source: Source, keys: Callable[[], Iterable[bytes]]) -> None:
        """Raise EtcdError unless who makes the call may read all that `keys()` returns.

        They may be many, and are not asked for where it does not matter which they are.
        """
        if not self.on:
            return
        caller = self.caller(call, source)
        self.state.check_known(caller)
        if not self.state.is_root(caller[0]):
            for key in keys():
                self.state.check(caller, key, b"", writes=False)
