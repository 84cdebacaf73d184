"""Identifies the user behind each call and checks that user's read permissions.

Rules:

1. The authenticator caches users and roles, and the gateway refreshes the cache from each read
   transaction before it serves reads. Permissions are therefore never older than the data that a
   read returns.
2. The state machine checks the permissions of a write when it applies the write. The gateway only
   attaches the user name and the auth revision (a counter of changes to users and roles) to the
   proposal. If the auth revision has changed by then, the state machine rejects the request, and
   the gateway refreshes its cache and proposes the request again.
3. A token is looked up once, not for each call. The result is cached until users or roles change.
4. A token ends when its user is deleted or its password is set. As in etcd, a JWT also loses its
   access to keys with any other change, but not if its user has the root role.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from math import inf
from typing import Any, Final

from trouped.api.auth.tokens import Source, Tokens, Users
from trouped.kv.auth.ranges import NOTHING, interval
from trouped.kv.auth.revocations import Cause, revoked_users
from trouped.kv.auth.state import FRESH, NOBODY, UNASKED, USERS_AND_ROLES, AuthState
from trouped.kv.batch import Caller

IDENTITIES_MAX: Final = 10_000
TOKEN_BYTES_MAX: Final = 8192
TOKENS_BYTES_MAX: Final = 8 << 20
"""Limit on the total size of cached tokens: even an unauthenticated client can send any token."""
EVICTED_SECONDS: Final = 1.0
"""How long a token lookup stays valid in an Identity that is no longer in the token cache.

A connection may keep using such an Identity after the cache has been cleared and refilled.
"""
RESUME_SECONDS: Final = 10.0
"""How long the clients whose streams were ended may take to log in again and resume them."""
SOURCE_TOKEN_MARK: Final = "~"
"""Separates a token from the source's token, if it was issued during a live migration."""
_UNKNOWN: Final = -1


class Identity:
    """The cached result of a token lookup, shared by all calls that carry the token.

    `caller` is the token's user and auth revision, and `reads` holds the keys that the user may
    read. `packed` is the version of users and roles at the time of the lookup (see
    `AuthState.packed`). The token must be looked up again when that version changes, or when the
    clock `Authenticator.now` reaches `ends` (in seconds).
    """

    __slots__ = ("caller", "ends", "header", "packed", "reads", "source_token", "token", "used")

    def __init__(self, token: str, header: bytes = b"") -> None:
        self.token, _, self.source_token = token.partition(SOURCE_TOKEN_MARK)
        self.header = header
        self.caller: Caller = NOBODY
        self.packed = _UNKNOWN
        self.reads = NOTHING
        self.used = -inf
        self.ends = inf


class Authenticator:
    """One gateway's cache of users, roles and tokens, with the permission checks based on it.

    It reads no clock. The gateway must regularly set `now` to CLOCK_BOOTTIME, in seconds.
    """

    def __init__(self, tokens: Tokens, *, by_certificate: bool) -> None:
        """With `by_certificate`, a call without a token is authenticated by its certificate.

        The certificate's Common Name is then the user name.
        """
        self.tokens = tokens
        self.state = AuthState()
        self.packed = self.state.packed
        self.on = False
        self.now = 0.0
        self.changed: Callable[[], None] = lambda: None
        """Called after users, roles or permissions have changed."""
        self.end_calls: Callable[[Mapping[str, Cause]], None] = lambda users: None
        """Called with the users whose credentials have ended, before anything later is served."""
        self.before_refresh: Callable[[Users], None] | None = None
        """Set while users can change without a higher auth revision. It may call `reload`."""
        self._by_certificate = by_certificate
        self._revoked_at = -inf
        self._last_enabled = self.state  # users are not loaded while authentication is disabled
        self._identities: dict[bytes, Identity] = {}
        self._token_bytes = 0
        self._usage_taken_at = 0.0  # when `take_used` was last called

    def refresh(self, source: Users) -> None:
        """Load users and roles from a read transaction if they are newer than the cached ones."""
        if self.before_refresh is not None:
            self.before_refresh(source)
        packed = source.auth
        if packed is not None and packed > self.packed:
            self._load(packed, source)

    def reload(self, source: Users) -> None:
        """Load users and roles whatever their auth revision, and forget all token lookups."""
        for identity in self._identities.values():
            identity.packed = _UNKNOWN
        self._load(source.auth or FRESH, source)

    def _load(self, packed: int, source: Users) -> None:
        rows = source.auth_rows(USERS_AND_ROLES) if packed & 1 else None
        self.state = AuthState(packed, rows)
        self.packed, self.on = packed, self.state.enabled
        self.changed()
        if self.on:
            before, self._last_enabled = self._last_enabled, self.state
            if revoked := revoked_users(before, self.state, source.auth_rows):
                self._revoked_at = self.now
                self.end_calls(revoked)

    @property
    def has_just_revoked(self) -> bool:
        """Whether clients may still be resuming the streams that a revocation has ended."""
        return self.now < self._revoked_at + RESUME_SECONDS

    def may_be_resuming(self, call: Any) -> bool:
        """Return whether a call whose token was refused may come from such a client."""
        return self.has_just_revoked and self.tokens.may_have_issued(call.identity.token)

    def full_state(self, source: Source) -> AuthState:
        """Return all users and roles.

        While authentication is disabled they are not cached, so they are read from `source`.
        """
        return self.state if self.on else AuthState(self.packed, source.auth_rows(USERS_AND_ROLES))

    # --- callers ----------------------------------------------------------------------------------

    def identify(self, fields: Mapping[bytes, bytes]) -> Identity | None:
        """Return the Identity for the token in a call's headers, or None if there is no token."""
        token = fields.get(b"token", fields.get(b"authorization"))
        if token is None:
            return None
        found = self._identities.get(token)
        if found is None:
            if len(token) > TOKEN_BYTES_MAX:
                token = b""
            self._token_bytes += len(token)
            if len(self._identities) >= IDENTITIES_MAX or self._token_bytes > TOKENS_BYTES_MAX:
                for known in self._identities.values():  # connections still refer to them
                    known.packed = _UNKNOWN
                self._identities.clear()
                self._token_bytes = len(token)
            text = token.decode("utf-8", "replace").removeprefix("Bearer ")
            found = self._identities[token] = Identity(text, token)
        return found

    def known(self, call: Any) -> Caller | None:
        """Return the caller from the cache, or None if the call's token must be looked up."""
        identity: Identity | None = getattr(call, "identity", None)
        if identity is None:
            name = getattr(call, "certificate_name", "") if self._by_certificate else ""
            return (name, self.state.revision) if name else NOBODY
        if identity.packed != self.packed or identity.ends <= self.now:
            return None
        identity.used = self.now
        return identity.caller

    def caller(self, call: Any, source: Source) -> Caller:
        """Return the caller, looking up the token if needed. Raises EtcdError if it is invalid."""
        found = self.known(call)
        if found is not None:
            return found
        identity: Identity = call.identity
        name, revision, identity.ends = self.tokens.find(identity.token, source, self.now)
        if revision is None or self.state.is_root(name):
            revision = self.state.revision
        identity.caller = name, revision
        identity.reads = self.state.readable(identity.caller)
        identity.packed, identity.used = self.packed, self.now
        cached = self._identities.setdefault(identity.header, identity)
        # The cache was cleared and has a new Identity for this token. Update that one too, because
        # `take_used` sees only cached entries.
        if cached is not identity:
            cached.caller, cached.reads, cached.ends = (
                identity.caller,
                identity.reads,
                identity.ends,
            )
            cached.packed, cached.used = identity.packed, identity.used
            identity.ends = min(identity.ends, self.now + EVICTED_SECONDS)
        return identity.caller

    def callers(self, answers: Sequence[Any]) -> list[Caller] | None:
        """Return the caller of each request in a batch, or None if authentication is disabled."""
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
        """Return the tokens that were used since this method was last called.

        The cache entries of all other tokens are invalidated, so their next use looks them up
        again.
        """
        since, self._usage_taken_at = self._usage_taken_at, self.now
        used = []
        for identity in self._identities.values():
            if identity.packed == self.packed:
                if identity.used >= since:
                    used.append(identity.token)
                else:
                    identity.packed = _UNKNOWN
        return used

    def source_tokens(self, used_since: float) -> set[str]:
        """Return the source's parts of the tokens that have been accepted since a time."""
        identities = self._identities.values()
        return {one.source_token for one in identities if one.used >= used_since} - {""}

    def may_read(self, call: Any, key: bytes) -> bool:
        """Return True if the cache already shows that the caller may read `key` (fast path)."""
        identity: Identity | None = call.identity
        if identity is None or identity.packed != self.packed or identity.ends <= self.now:
            return False
        identity.used = self.now
        return identity.reads.holds(key)

    def may_still_read(self, call: Any, key: bytes) -> bool:
        """Return whether the call's user may still read `key` under the current permissions.

        This is for long-running calls that were authenticated when they began, so it ignores
        whether the token has expired since.
        """
        if not self.on:
            return True
        identity: Identity | None = call.identity
        name, _ = identity.caller if identity is not None else self.known(call) or NOBODY
        return self.state.may_read(name, *interval(key, b""))

    # --- checks -----------------------------------------------------------------------------------

    def check_known(self, call: Any, source: Source) -> None:
        """Raise EtcdError if authentication is enabled and the caller is not a known user."""
        if self.on:
            self.state.check_known(self.caller(call, source))

    def check_root(self, call: Any, source: Source) -> None:
        """Raise EtcdError if authentication is enabled and the caller lacks the root role."""
        if self.on:
            self.state.check_root(self.caller(call, source))

    def check_keys(self, call: Any, source: Source, keys: Callable[[], Iterable[bytes]]) -> None:
        """Raise EtcdError unless the caller may read every key that `keys()` returns.

        There may be many keys, so `keys` is not called if authentication is disabled or the caller
        has the root role.
        """
        if not self.on:
            return
        caller = self.caller(call, source)
        self.state.check_known(caller)
        if not self.state.is_root(caller[0]):
            for key in keys():
                self.state.check(caller, key, b"", writes=False)
