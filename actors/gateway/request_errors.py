"""Which exceptions crash a gateway even when they occur in a single client's request."""

from __future__ import annotations

from typing import Final

from trouped.storage.fs.failures import UNUSABLE

CORE_PACKAGES: Final = ("trouped.raft.", "trouped.kv.", "trouped.storage.")


def is_fatal(error: Exception) -> bool:
    """Whether an exception in one client's request must crash the gateway.

    It must if storage has failed, or if an assertion has failed in Raft, the state machine or
    storage. Responses to other clients could then be wrong too.
    """
    if isinstance(error, UNUSABLE):
        return True
    return isinstance(error, AssertionError) and _raised_in(error).startswith(CORE_PACKAGES)


def _raised_in(error: Exception) -> str:
    """Return the name of the module that raised an exception."""
    entry, module = error.__traceback__, ""
    while entry is not None:
        module = entry.tb_frame.f_globals.get("__name__", "")
        entry = entry.tb_next
    return module
