"""The declared effect of each fault on clients, against which measurements are checked.

A row is (actor, fault), and a subject is one kind of client request. Subjects that are not listed
are unaffected. Each cell declares one class of effect, and fails if the measured class differs,
whether for better or worse. If chance decides between two classes, `EITHER` lists the second with
the reason.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from tests.support.actors.names import ACTORS
from trouped.storage.fs.failures import STORAGE_EXIT_CODE
from trouped.supervisor.faults.injection import SYNCING
from trouped.supervisor.root import ZYGOTE
from trouped.supervisor.tree import children


class Effect(Enum):
    """The effect of a fault on one subject, classified by its slowest call."""

    NONE = "none"
    SECOND = "≤ 1 s"
    FIVE = "≤ 5 s"
    LONG = "> 5 s"
    REFUSED = "refused"
    """Rejected immediately with `mvcc: database space exceeded`; nothing was changed."""
    ERRORS = "errors"
    ENDED = "ended"
    """Unavailable until the member is started again."""


NONE_SECONDS: Final = 0.3
ALL: Final = ("put", "get", "serializable get", "watch", "keep-alive")
REQUEST_SUBJECTS: Final = ("put", "get", "serializable get", "keep-alive")
"""Every subject but the watch. A paused gateway delays an event no more than the put's response."""
FAULTS: Final = (
    "kill", "crash", "slow", "hog", "flood", "suspend", "freeze",
    "drop", "duplicate", "delay", "reorder",
)  # fmt: skip
ZYGOTE_FAULTS: Final = ("kill", "freeze")
"""The faults that apply to the zygote, which has no mailbox and is idle between forks."""
DISK: Final = ("fsync-slow", "disk-full")
"""Disk faults that apply to the whole member."""
FSYNC_SLOW: Final = "fsync-slow"
FSYNC_FAIL: Final = "fsync-fail"
STORM: Final = "crash-loop"
ENDING: Final = (
    *((actor, STORM) for actor in (*ACTORS, "zygote")),
    *((actor, FSYNC_FAIL) for actor in SYNCING),
)
"""The rows in which the member exits."""
SMALL_FILES: Final = (("applier", FSYNC_SLOW), ("applier", FSYNC_FAIL))
"""Rows measured with scaled-down files: normally the applier syncs once per 256 MiB of WAL."""
NOT_APPLICABLE: Final = (
    *(
        (actor, "syncs are slow or fail", "it syncs no file")
        for actor in ACTORS
        if actor not in SYNCING
    ),
    ("zygote", "syncs are slow or fail", "it syncs no file"),
    ("zygote", "slow, hog, flood, and what else an actor is ordered", "it has no mailbox"),
)
"""(actor, faults, the reason why they cannot be injected)."""
LOST: Final = ("drop", "duplicate", "reorder")
"""An edge delivers in order or not at all, so each of these faults blocks it while it lasts."""
LOOKED_UP: Final = ("drop", "reorder")
"""Lost apply results are looked up in the database after 0.5 s. Duplicates are harmless."""


def all_rows() -> list[tuple[str, str]]:
    """Return all (actor, fault) rows, with those that stop the member last.

    The rows rotate through the actors, because consecutive restarts of one actor would back off.
    """
    rows = [(actor, fault) for fault in FAULTS for actor in ACTORS]
    rows += [("zygote", fault) for fault in ZYGOTE_FAULTS]
    rows += [("disk", fault) for fault in DISK]
    rows += [(actor, FSYNC_SLOW) for actor in SYNCING]
    rows += ENDING
    return rows


def declared(actor: str, fault: str, subject: str) -> frozenset[Effect]:
    """Return the acceptable effects for one cell."""
    if (actor, fault) in ENDING:
        return frozenset({Effect.ENDED})
    effect = _DECLARED.get((actor, fault), {}).get(subject, Effect.NONE)
    other, _ = EITHER.get((actor, fault, subject), (effect, ""))
    return frozenset({effect, other})


def exit_code_declared(actor: str, fault: str) -> int | None:
    """Return the member's expected exit code, or None if it keeps running."""
    if fault == FSYNC_FAIL:
        return STORAGE_EXIT_CODE
    return _EXIT_CODES[actor] if fault == STORM else None


def elections_declared(actor: str, fault: str) -> int:
    """Return the expected elections in a single member: one per restart of the raft node."""
    ends = (actor, fault) in ENDING
    return int(ends or (actor == "raft-node" and fault in ("kill", "crash", "freeze")))


def _rows() -> dict[tuple[str, str], dict[str, Effect]]:
    rows: dict[tuple[str, str], dict[str, Effect]] = {}
    # An actor that exits is back within NONE_SECONDS; only a gateway loses client connections. A
    # frozen actor is found stuck after 4 s and is then killed.
    for fault in ("kill", "crash", "freeze"):
        rows["gateway-0", fault] = dict.fromkeys(ALL, Effect.ERRORS)
    for fault in ("freeze", "suspend", *LOST):
        rows["raft-node", fault] = {"put": Effect.FIVE, "keep-alive": Effect.FIVE}
        rows["lessor", fault] = {"keep-alive": Effect.FIVE}
    for fault in ("freeze", "suspend"):
        rows["applier", fault] = {"put": Effect.FIVE}
    for fault in LOOKED_UP:
        rows["applier", fault] = {"put": Effect.SECOND}
    rows["gateway-0", "suspend"] = dict.fromkeys(REQUEST_SUBJECTS, Effect.FIVE)
    for fault in LOST:
        rows["gateway-0", fault] = {"put": Effect.FIVE, "keep-alive": Effect.FIVE}
    rows["gateway-0", "delay"] = {"put": Effect.SECOND, "keep-alive": Effect.SECOND}
    rows["raft-node", "delay"] = {"put": Effect.SECOND}
    rows["applier", "delay"] = {"put": Effect.SECOND}
    rows["lessor", "delay"] = {"keep-alive": Effect.SECOND}
    for actor in ("raft-node", "applier"):
        rows[actor, "slow"] = {"put": Effect.SECOND}
    rows["lessor", "slow"] = {"keep-alive": Effect.SECOND}
    for actor in ("disk", "raft-node", "applier"):
        rows[actor, FSYNC_SLOW] = {"put": Effect.SECOND}
    rows["disk", "disk-full"] = {"put": Effect.REFUSED}
    return rows


_DECLARED: Final = _rows()
_EXIT_CODES: Final = {spec.name: spec.exit_code for spec in (*children(1), ZYGOTE)}
IN_FLIGHT: Final = "an error only for a call that is in flight"
EITHER: Final = {
    **{
        ("gateway-0", fault, subject): (Effect.NONE, IN_FLIGHT)
        for fault in ("kill", "crash")
        for subject in ("put", "get", "serializable get")
    },
}
"""(actor, fault, subject) -> (the alternative effect, the reason for it)."""
