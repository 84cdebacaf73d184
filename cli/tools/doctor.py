"""`troupectl doctor`: prints the health model's findings, and can save a bundle for a bug report.

It needs no quorum, because members answer from shared memory. It asks every endpoint, so that it
sees both sides of a partition.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from typing import IO, Any, Final

from trouped import __version__
from trouped.base.redaction import map_strings, printable, redact_urls
from trouped.cli.command import Arguments
from trouped.cli.debug_client import DebugClient, DebugError
from trouped.cli.etcdctl.config import client_config
from trouped.cli.etcdctl.errors import CommandError
from trouped.cli.local_member import local_member, member_at_endpoints
from trouped.cli.output import warn
from trouped.cli.render import findings as render
from trouped.cli.render.console import show
from trouped.net.client.config import Endpoint
from trouped.observe.cluster import overview
from trouped.observe.cluster.members import can_diagnose, local_members
from trouped.observe.health.findings import Finding, Kind, Severity
from trouped.observe.health.model import judged
from trouped.observe.member_view import ObserveError
from trouped.storage.fs.quarantine import recorded_quarantine
from trouped.transport.local.run_directory import RunDirectoryError
from trouped.transport.peers.debug_relay import NO_ANSWER

ATTEMPTS: Final = 3
"""Figures that came too late are asked for again."""
THREADS_MAX: Final = 16
Report = dict[str, Any]
_NOTHING: Final[Report] = {"members": []}


def run(arguments: Arguments) -> int:
    """Run `troupectl doctor`. The exit code is 1 if a finding is critical."""
    path = arguments.flags["bundle"]
    # These come first, because opening a local member drops root's privileges.
    client = DebugClient(client_config(arguments), arguments.flags) if arguments.is_remote else None
    with _created(path) if path else nullcontext() as file:
        if client and not member_at_endpoints(arguments):
            report, details = _ask_endpoints(client, wants_details=bool(path))
        else:
            report, details = _ask_local_member(arguments, wants_details=bool(path))
        if file:
            bundle = {"troupectl": __version__, "time": time.time(), "cluster": report, **details}
            json.dump(map_strings(redact_urls, bundle), file, indent=1)
    summary = {field: report[field] for field in ("verdict", "findings")}
    if arguments.wants_json:
        print(json.dumps(map_strings(redact_urls, summary)))
    else:
        show(render.render, summary)
    if path:
        warn(f"Saved {path}. It has names, addresses and paths, but no keys, values or secrets.")
    return int(report["verdict"]["severity"] == Severity.CRITICAL)


def _created(path: str) -> IO[str]:
    return open(path, "w", opener=lambda name, flags: os.open(name, flags, 0o600))


def _repeated(diagnose: Callable[[], Report]) -> Report:
    for _ in range(ATTEMPTS):
        report = diagnose()
        kinds = {finding["kind"] for finding in report["findings"]}
        is_late = any(member["problem"] == NO_ANSWER for member in report["members"])
        if not is_late and Kind.FIGURES_MISSING.label not in kinds:
            break
    return report


def _ask_local_member(arguments: Arguments, *, wants_details: bool) -> tuple[Report, Report]:
    try:
        with local_member(arguments) as view:
            if not can_diagnose(view):
                raise CommandError("this command needs a member that runs trouped 0.3 or later")
            members = local_members(view)
            report = _repeated(lambda: overview.overview(members))
            return report, overview.bundle(members) if wants_details else {}
    except (RunDirectoryError, CommandError, ObserveError) as error:
        if finding := _quarantine(arguments):
            return judged(_NOTHING, [finding]), {}
        remedy = (
            "Select a running member with --data-dir, or name one with --endpoints. A member that "
            "has exited, or that waits to join, says why in its log."
        )
        return judged(_NOTHING, [_no_answer(" ".join(str(error).split()), remedy)]), {}


def _quarantine(arguments: Arguments) -> Finding | None:
    """Return why the selected member has stopped, if its data directory says so."""
    data_dir = arguments.flags["data-dir"] or os.environ.get("ETCD_DATA_DIR")
    try:
        found = recorded_quarantine(Path(data_dir, "member")) if data_dir else None
    except OSError as error:
        warn(f"Warning: cannot read {error.filename}: {error.strerror}")
        return None
    if found is None:
        return None
    effect, cause = "The member does not serve", f"{found.summary}: {printable(found.reason)}"
    return Finding(Kind.CORRUPT, Severity.CRITICAL, "", "", effect, cause, found.advice)


def _ask_endpoints(client: DebugClient, *, wants_details: bool) -> tuple[Report, Report]:
    report = _repeated(lambda: _diagnose(client))
    if not (wants_details and report["members"]):
        return report, {}
    try:
        return report, client.get_from_any("bundle.json")
    except CommandError as error:
        warn(f"Warning: the bundle lacks the members' details: {error}")
        return report, {"error": str(error)}


def _diagnose(client: DebugClient) -> Report:
    def fetch(endpoint: Endpoint) -> Report | DebugError:
        try:
            found = client.get(endpoint, "cluster.json")
        except DebugError as error:
            return error
        is_overview = isinstance(found, dict) and found.get("members")
        return found if is_overview else DebugError(endpoint, "this is not a trouped member")

    with ThreadPoolExecutor(THREADS_MAX) as threads:
        answers = dict(zip(client.endpoints, threads.map(fetch, client.endpoints), strict=True))
    views = {endpoint: one for endpoint, one in answers.items() if isinstance(one, dict)}
    errors = [str(one) for one in answers.values() if isinstance(one, DebugError)]
    remedy = (
        "Check the address, the TLS flags and --user, and that the member is running. "
        "Its log says if it is still waiting for its peers."
    )
    if not views:
        return judged(_NOTHING, [_no_answer("; ".join(errors), remedy)])
    first = next(iter(views))
    own = {endpoint: one for endpoint, one in views.items() if _is_same_cluster(one, views[first])}
    errors += [
        f"{endpoint.text} belongs to another cluster than {first.text}"
        for endpoint in views
        if endpoint not in own
    ]
    effect = "Clients of one endpoint may fail"
    more = [
        Finding(Kind.ENDPOINT_FAILS, Severity.WARNING, "", "", effect, error, remedy)
        for error in errors
    ]
    return judged(overview.combine(list(own.values())), more)


def _is_same_cluster(one: Report, other: Report) -> bool:
    return bool({each["id"] for each in one["members"]} & {each["id"] for each in other["members"]})


def _no_answer(cause: str, remedy: str) -> Finding:
    effect = "No member could be examined"
    return Finding(Kind.NO_ANSWER, Severity.CRITICAL, "", "", effect, cause, remedy)
