"""Creates the token provider that --auth-token selects."""

from __future__ import annotations

from trouped.api.auth.tokens import TTL_SECONDS, SimpleTokens, Tokens


def tokens_of(text: str, ttl: int) -> Tokens:
    """Return the token provider that --auth-token selects. Raises ValueError with etcd's text.

    `ttl`, in seconds, applies only to simple tokens.
    """
    kind, _, options = text.partition(",")
    if kind != "jwt":
        return SimpleTokens(ttl or TTL_SECONDS)
    # Imported late, so that a member with simple tokens does not load PyJWT.
    from trouped.api.auth.jwt_tokens import JwtTokens

    return JwtTokens(options)


def key_check_of(text: str) -> int:
    """Return `JwtTokens.key_check` for a value of --auth-token, or 0 if it has no usable key."""
    kind, _, options = text.partition(",")
    if kind != "jwt":
        return 0
    from trouped.api.auth.jwt_tokens import JwtTokens

    try:
        return JwtTokens(options).key_check()
    except ValueError:  # the key has changed since it was validated, which the gateways report
        return 0
