"""The declared effect of each fault on clients, against which measurements are checked.

A row is (actor, fault), and a subject is one kind of client request. Subjects that are not listed
are unaffected. Each cell declares one class of effect, and fails if the measured class differs,
whether for better or worse. If chance decides between two classes, `EITHER` lists the second with
the reason.

In a cluster, timers and elections decide more, so a cell declares only the worst effect.
"""

from enum import Enum
from typing import Final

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


BOUNDS: Final = (Effect.NONE, Effect.SECOND, Effect.FIVE, Effect.ERRORS)
"""The worst effects that a cluster's cell may declare, each of which allows those before it."""
SINGLE: Final = "single"
ROLES: Final = (SINGLE, "leader", "follower")
"""The member that has the fault: the only one, or one of three."""
ACTORS: Final = tuple(spec.name for spec in children(1))
NONE_SECONDS: Final = 0.3
ALL: Final = ("put", "get", "serializable get", "watch", "keep-alive")
OTHERS: Final = {"others' keys": ALL[:-1], "others' keep-alive": ALL[-1:]}
"""The further subjects of a cluster: the clients of another member."""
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
LOST: Final = ("drop", "reorder")
"""An edge delivers in order or not at all, so each of these faults blocks it while it lasts."""
AFFECTED: Final[dict[str, dict[str, tuple[str, ...]]]] = {
    "gateway-0": {"leader": REQUEST_SUBJECTS, "follower": REQUEST_SUBJECTS},
    "raft-node": {"leader": ("put", "get", "keep-alive", *OTHERS), "follower": ("put", "get")},
    "applier": {"leader": ("put", "get"), "follower": ("put", "get")},
    "lessor": {"leader": ("keep-alive", "others' keep-alive"), "follower": ("keep-alive",)},
    "transport": {"leader": ("others' keep-alive",), "follower": ("keep-alive",)},
}
"""In a cluster, the subjects that a fault of each actor can delay."""
DELAYS: Final = {
    Effect.SECOND: ("kill", "crash", "flood", "delay"),
    Effect.FIVE: ("slow", "suspend", "freeze", *LOST, FSYNC_SLOW),
}
"""By how much each fault delays them."""
STALLING: Final = ("slow", "suspend", "freeze", *LOST)
"""These can replace a leader unknown to its raft node. Its gateways then refuse keep-alives."""
ELECTING: Final = {
    "raft-node": ("kill", "crash", *STALLING),
    "applier": ("slow", "suspend", "freeze"),
}
"""The faults of the leader that can cause an election."""
TERMS_MAX: Final = 3
"""A split vote costs a further term."""


def subjects(role: str) -> tuple[str, ...]:
    """Return the kinds of request that are measured."""
    return ALL if role == SINGLE else (*ALL, *OTHERS)


def all_rows(role: str = SINGLE) -> list[tuple[str, str]]:
    """Return all (actor, fault) rows, with those that stop the member last.

    The rows rotate through the actors, because consecutive restarts of one actor would back off.
    """
    rows = [(actor, fault) for fault in FAULTS for actor in ACTORS]
    if role != SINGLE:
        return [*rows, ("raft-node", FSYNC_SLOW)]
    rows += [("zygote", fault) for fault in ZYGOTE_FAULTS]
    rows += [("disk", fault) for fault in DISK]
    rows += [(actor, FSYNC_SLOW) for actor in SYNCING]
    rows += ENDING
    return rows


def declared(actor: str, fault: str, subject: str, role: str = SINGLE) -> frozenset[Effect]:
    """Return the acceptable effects for one cell."""
    if role != SINGLE:
        return frozenset(BOUNDS[: BOUNDS.index(_worst(actor, fault, subject, role)) + 1])
    if (actor, fault) in ENDING:
        return frozenset({Effect.ENDED})
    effect = _DECLARED.get((actor, fault), {}).get(subject, Effect.NONE)
    other, _ = EITHER.get((actor, fault, subject), (effect, ""))
    return frozenset({effect, other})


def _worst(actor: str, fault: str, subject: str, role: str) -> Effect:
    if Effect.ERRORS in declared(actor, fault, subject):  # the gateway's connections are lost
        return Effect.ERRORS
    if (role, actor, subject) == ("leader", "raft-node", "keep-alive") and fault in STALLING:
        return Effect.ERRORS
    is_affected = subject in AFFECTED.get(actor, {}).get(role, ())
    return next((one for one in DELAYS if is_affected and fault in DELAYS[one]), Effect.NONE)


def exit_code_declared(actor: str, fault: str) -> int | None:
    """Return the member's expected exit code, or None if it keeps running."""
    if fault == FSYNC_FAIL:
        return STORAGE_EXIT_CODE
    return _EXIT_CODES[actor] if fault == STORM else None


def elections_declared(actor: str, fault: str, role: str = SINGLE) -> range:
    """Return by how much the term may rise. A single member's does once per new raft node."""
    if role != SINGLE:
        return range(TERMS_MAX + 1 if role == "leader" and fault in ELECTING.get(actor, ()) else 1)
    ends = (actor, fault) in ENDING
    count = int(ends or (actor == "raft-node" and fault in ("kill", "crash", "freeze")))
    return range(count, count + 1)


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
    for fault in LOST:  # the gateway looks lost results up in the database after 0.5 s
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
