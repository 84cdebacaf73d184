"""Builds the crash report of a child that has exited, and writes it to disk.

The report's data comes from the member's shared memory and from the flight recorders, which are
ring buffers of each actor's recent messages.
"""

import json
import os
import time
from pathlib import Path
from typing import Any

from trouped.observe.crash import SUFFIX, crash_directory, names
from trouped.observe.member_view import MemberView, ObserveError
from trouped.observe.peers import with_names
from trouped.observe.recorder import recorder
from trouped.storage.fs.failures import raise_if_io_error
from trouped.supervisor.logs.crash_record import REPORTS_MAX, ExitRecord, describe_decision
from trouped.supervisor.logs.tracebacks import fatal_messages, take_trace
from trouped.transport.shm.table import Cell, SharedTable


def write(
    run_dir: Path, data_dir: Path, name: str, ended: ExitRecord, shm: SharedTable, now: float
) -> None:
    """Write a crash report, and delete old reports if there are more than 20 (REPORTS_MAX).

    Raises OSError only if the disk is broken.
    """
    try:
        view = MemberView(run_dir, shm)
        found = build_report(view, ended, now)
    except ObserveError:
        return  # the run directory is being removed
    fatal = fatal_messages(run_dir, ended.spec.name, ended.incarnation)
    found["fatal"] = with_names(view, fatal, "sender")
    found["traceback"] = take_trace(run_dir, ended.spec.name, ended.incarnation)
    try:
        _store(crash_directory(data_dir), name, found)
    except OSError as error:  # a report is not worth another error on a full disk
        raise_if_io_error(error)


def _store(directory: Path, name: str, found: dict[str, Any]) -> None:
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    partial = directory / f".{name}.new"
    descriptor = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "w") as file:
        json.dump(found, file)
    partial.rename(directory / (name + SUFFIX))
    for old in surplus(names(directory)):
        (directory / (old + SUFFIX)).unlink()


def surplus(reports: list[str]) -> list[str]:
    """Return the names of the crash reports to delete so that at most REPORTS_MAX remain.

    `reports` must be sorted oldest first. Each deletion takes the oldest report of the actor that
    has the most reports. An actor in a crash loop therefore does not displace the only report of
    another actor.
    """
    by_actor: dict[str, list[str]] = {}
    for report in reports:
        actor = report.partition("-")[2].rpartition("-")[0]  # TIME-ACTOR-INCARNATION
        by_actor.setdefault(actor, []).append(report)
    return [max(by_actor.values(), key=len).pop(0) for _ in reports[REPORTS_MAX:]]


def build_report(view: MemberView, ended: ExitRecord, now: float) -> dict[str, Any]:
    """Build the crash report of a child that has exited.

    `view` must show the shared memory as it was at the exit, because a restart resets the child's
    values there.
    """
    name, shm = ended.spec.name, view.shm
    sample = view.sample(name)
    return {
        "member": view.info["name"],
        "actor": name,
        "incarnation": ended.incarnation,
        "pid": ended.pid,
        "time": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(now)),
        "ts": round(now, 3),
        "reason": ended.reason,
        "out_of_memory": ended.out_of_memory,
        "decision": describe_decision(ended.decision),
        "stuck_seconds": round(ended.stuck_seconds, 3),
        "restarts_used": ended.restarts_used,
        "restarts_allowed": ended.spec.restarts,
        "doing": sample.doing,
        "doing_seconds": round(sample.doing_seconds, 3),
        "uptime_seconds": round(_uptime(shm.get(name, Cell.STARTED_NS)), 3),
        "mailbox": {
            sender: depth for sender in shm.names if (depth := view.edge(sender, name).depth)
        },
        "waiting": [
            {
                "sender": one.sender,
                "type": one.type,
                "sequence": one.sequence,
                "items": one.items,
                "bytes": one.bytes,
                "age_seconds": round(one.age_seconds, 4),
            }
            for one in view.waiting(name)
        ],
        "recorder": recorder(view, name),
    }


def _uptime(started_ns: int) -> float:
    return (time.clock_gettime_ns(time.CLOCK_BOOTTIME) - started_ns) / 1e9
