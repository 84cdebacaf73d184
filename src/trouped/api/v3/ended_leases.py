"""Remembers ended leases, so that their renewals are neither confirmed nor all taken for errors."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

LEASES_MAX: Final = 4096


class EndedLeases:
    """The last leases that this gateway has seen end.

    A correct client may renew a lease once more after revoking it, and stops at the answer.
    """

    def __init__(self) -> None:
        self._was_renewed: OrderedDict[int, bool] = OrderedDict()

    def __contains__(self, lease: int) -> bool:
        return lease in self._was_renewed

    def revoked(self, lease: int) -> None:
        """Note that a client has asked to revoke a lease."""
        self._remember(lease, was_renewed=False)

    def renewed(self, lease: int, *, may_have_expired: bool) -> bool:
        """Note a renewal that has found no lease, and return whether it is an error."""
        is_error = self._was_renewed.get(lease, may_have_expired)
        self._remember(lease, was_renewed=True)
        return is_error

    def _remember(self, lease: int, *, was_renewed: bool) -> None:
        self._was_renewed[lease] = was_renewed
        if len(self._was_renewed) > LEASES_MAX:
            self._was_renewed.popitem(last=False)
