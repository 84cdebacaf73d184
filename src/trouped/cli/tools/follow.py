"""`troupectl follow`: shows the state of a live migration, and promotes the new cluster.

The cluster does the work (actors/mirror/). These commands only ask for it and poll, so an
interrupted command leaves nothing half done.
"""

import asyncio
import json
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from google.protobuf.wrappers_pb2 import BytesValue

from trouped.cli.command import Arguments
from trouped.cli.etcdctl.client import explain, with_client
from trouped.cli.etcdctl.config import client_config
from trouped.cli.etcdctl.errors import CommandError
from trouped.cli.output import warn
from trouped.kv.errors import AUTH_FAILED, Code
from trouped.kv.migration.state import ENDED, OVERTAKEN
from trouped.net.client.client import Client
from trouped.net.client.errors import CallError, DeadlineError
from trouped.net.go_syntax import SECOND, quote
from trouped.policy.migration.fences import CORRUPT, SUPERSEDED

Report = dict[str, Any]

POLL_SECONDS: Final = 0.1
STALL_SECONDS: Final = 10.0
"""How long a problem with the source may take to pass.

etcd can stall as it hashes and compacts, and the cluster notices a recovery only seconds later.
"""
LASTING: Final = (
    *(ENDED, OVERTAKEN, SUPERSEDED, CORRUPT, AUTH_FAILED.text),
    *("--follow ", "trouped: ", "the leader is not copying", "the source has v2 keys"),
)
"""The beginnings of problems for which it is no use to wait."""
UNFENCE_SECONDS: Final = 10.0
"""How long the command waits to see that a failed promotion has left no fence."""
MAY_BE_FENCED: Final = (
    "the source may still be fenced. This cluster removes its fence once it reaches the source. "
    "If it cannot, run etcdctl alarm list and etcdctl alarm disarm against a member of the source"
)


def status(arguments: Arguments) -> None:
    """Run `troupectl follow status`."""
    flags = arguments.flags
    seconds = flags["wait"] / SECOND

    async def work(client: Client) -> tuple[Report, bool]:
        report = await _settled(client, await _call(client, "Status"))
        if not (flags["compare"] and _can_compare(report)):
            return report, False
        report = await _compared(client, report, seconds)
        if _can_compare(report) and not report["comparison"]["revision"]:
            report = await _compared(client, report, seconds)  # it may have met an old connection
        return report, True

    report, has_compared = with_client(client_config(arguments), work)
    print(json.dumps(report) if arguments.wants_json else "\n".join(_lines(report)))
    problem = report["problem"] or (has_compared and report["comparison"]["problem"])
    if problem:
        raise CommandError(problem)


def _can_compare(report: Report) -> bool:
    return report["phase"] == "following" and not report["problem"]


def _may_pass(report: Report) -> bool:
    return bool(report["problem"]) and not report["problem"].startswith(LASTING)


async def _settled(client: Client, report: Report) -> Report:
    """Return the first status without a problem, or whose problem has lasted."""
    deadline = time.monotonic() + STALL_SECONDS
    while _may_pass(report) and time.monotonic() < deadline:
        await asyncio.sleep(POLL_SECONDS)
        report = await _call(client, "Status")
    if _may_pass(report) and report["source_revision"] is not None:
        report["problem"] = f"the source answers, but the leader reports: {report['problem']}"
    return report


async def _compared(client: Client, report: Report, seconds: float) -> Report:
    """Ask for a comparison, and return the status after it."""
    number = report["comparisons_wanted"] + 1
    await _call(client, "Compare", number=number)
    heard_at = time.monotonic()

    def is_done(report: Report) -> bool:
        nonlocal heard_at
        if report["problem"] and report["source_revision"] is None:
            return time.monotonic() - heard_at > STALL_SECONDS
        heard_at = time.monotonic()
        is_over = report["comparison"]["number"] >= number or report["phase"] == "promoted"
        return is_over or bool(report["problem"] and not _may_pass(report))

    report = await _poll(client, is_done, seconds)
    return report if report["source_revision"] is None else await _settled(client, report)


def _lines(report: Report) -> list[str]:
    source_id = report["source_cluster_id"]
    source = "not known yet" if source_id == "0" else f"cluster {source_id}"
    lines = [f"Phase:     {report['phase']}", f"Source:    {source}"]
    if report["phase"] == "promoted":
        lines.append(
            f"Revision:  {report['revision']}, the source's up to {report['final_revision']}"
        )
    elif report["lag"] is None:
        lines.append(f"Revision:  {report['revision']}; the source's is not known")
    else:
        lines.append(f"Revision:  {report['revision']}, {report['lag']} behind the source")
    compared = report["comparison"]
    if compared["revision"]:
        verdict = "DIFFERENT" if compared["problem"] else f"equal ({compared['hash']})"
        lines.append(f"HashKV:    {verdict} at revision {compared['revision']}")
    if report["failure"]:
        outcome = "rolled back" if _is_unfenced(report) else "failed, and the source may be fenced"
        lines.append(f"Promotion: {outcome}: {quote(report['failure'])}")
    return lines


def _is_unfenced(report: Report) -> bool:
    """Whether the source was seen without this cluster's fences."""
    return report.get("source_fenced") is False


def promote(arguments: Arguments) -> None:
    """Run `troupectl follow promote`."""
    flags = arguments.flags
    work = partial(_run_promotion, force=flags["force"], seconds=flags["wait"] / SECOND)
    try:
        report = with_client(client_config(arguments), work)
    except KeyboardInterrupt:
        warn("Warning: this does not cancel a promotion; see troupectl follow status")
        raise
    if report["phase"] != "promoted":
        if _is_unfenced(report):
            raise CommandError(f"the promotion was rolled back: {report['failure']}")
        caution = "" if report["forced"] and report["attempt"] == 1 else f"; {MAY_BE_FENCED}"
        raise CommandError(f"the promotion failed: {report['failure']}{caution}")
    if arguments.wants_json:
        print(json.dumps(report))
    elif report["forced"]:
        print(f"Promoted by force at revision {report['final_revision']}, which has been bumped.")
        print("The source is not fenced: make sure that it never serves clients again.")
    else:
        print(f"Promoted at revision {report['final_revision']}.")
        print("The source is fenced, but still answers reads with old data: stop it.")


async def _run_promotion(client: Client, *, force: bool, seconds: float) -> Report:
    """Start an attempt, or join the one in progress, and return the status after it."""
    report = await _call(client, "Status")
    attempt = report["attempt"]
    if report["phase"] in ("copying", "following"):
        attempt += 1
        if report["phase"] == "copying":
            raise CommandError(report["problem"] or "the source is still being copied")
        await _call(client, "Promote", number=attempt, force=force)

    def is_done(report: Report) -> bool:
        return report["attempt"] >= attempt and report["phase"] in ("following", "promoted")

    def is_settled(report: Report) -> bool:
        is_over = _is_unfenced(report) or report["forced"] or time.monotonic() > deadline
        return is_done(report) and (is_over or report["phase"] == "promoted")

    report = await _poll(client, is_done, seconds)
    deadline = time.monotonic() + UNFENCE_SECONDS
    return report if is_settled(report) else await _poll(client, is_settled, seconds)


async def _poll(client: Client, is_done: Callable[[Report], bool], seconds: float) -> Report:
    """Return the first status that `is_done`. Members may fail in the meantime."""
    try:
        async with asyncio.timeout(seconds):
            while True:
                try:
                    if is_done(report := await _call(client, "Status")):
                        return report
                except (DeadlineError, CommandError) as error:
                    warn(f"Warning: {explain(error) if isinstance(error, CallError) else error}")
                    client.disconnect()
                await asyncio.sleep(POLL_SECONDS)
    except TimeoutError:
        raise CommandError(
            "no outcome within --wait; the cluster goes on, and follow status shows how far it is"
        ) from None


async def _call(client: Client, method: str, **fields: Any) -> Report:
    request = BytesValue(value=json.dumps(fields).encode())
    try:
        response = await client.request(f"Follow/{method}", request, BytesValue, is_idempotent=True)
    except CallError as error:
        if error.code != Code.UNIMPLEMENTED:
            raise
        raise CommandError("this is not a member of trouped that runs with --follow") from None
    report: Report = json.loads(response.value)
    return report
