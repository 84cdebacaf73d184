"""Checks that reject a gRPC call before its handler runs, as etcd's server interceptors do.

1. A learner serves only Status, serializable Range and Snapshot.
2. The client API version must be valid UTF-8.
3. With the header `hasleader: true`, a call is rejected immediately if there is no leader, instead
   of timing out. A stream ends when there has been no leader for three election timeouts.

Whether a learner's Range is serializable is checked where the request is parsed (api/v3/kv.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Protocol

from trouped.kv.errors import (
    INVALID_CLIENT_API_VERSION,
    NO_LEADER,
    NOT_SUPPORTED_FOR_LEARNER,
    Status,
)

LEARNER_METHODS: Final = frozenset(
    (
        b"/etcdserverpb.Maintenance/Status",
        b"/etcdserverpb.KV/Range",
        b"/etcdserverpb.Maintenance/Snapshot",
    )
)


HAS_LEADER: Final = b"hasleader"


def requires_leader(value: bytes | None) -> bool:
    """Whether this value of the `hasleader` header makes the call require a leader."""
    return value == b"true"


class MemberStatusView(Protocol):
    """The parts of the member's status that the interceptor reads."""

    @property
    def leader(self) -> int:
        """The leader's id; 0 when there is none."""

    @property
    def is_learner(self) -> bool:
        """Whether the member is a learner."""


class Interceptor:
    """Decides from the member's status and a call's headers whether to reject the call."""

    __slots__ = ("_status",)

    def __init__(self, status: MemberStatusView) -> None:
        self._status = status

    def is_plain(self, fields: Mapping[bytes, bytes]) -> bool:
        """Whether the decision on this call depends only on its path and client API version."""
        return HAS_LEADER not in fields and not self._status.is_learner

    def __call__(self, path: bytes, fields: Mapping[bytes, bytes]) -> Status | None:
        """Return the error that rejects a call with this path and these headers, or None."""
        if self._status.is_learner and path not in LEARNER_METHODS:
            return NOT_SUPPORTED_FOR_LEARNER
        version = fields.get(b"client-api-version")
        if version is not None and not version.isascii() and not _is_text(version):
            return INVALID_CLIENT_API_VERSION
        if requires_leader(fields.get(HAS_LEADER)) and not self._status.leader:
            return NO_LEADER
        return None


def _is_text(value: bytes) -> bool:
    try:
        value.decode()
    except UnicodeDecodeError:
        return False
    return True
