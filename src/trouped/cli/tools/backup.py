"""`troupectl backup`: lists, verifies, restores and exports a continuous backup.

None of these commands needs a running member, and none changes the backup.
"""

import json
import math
import os
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from tempfile import gettempdir
from typing import Final

from trouped.cli.command import Arguments
from trouped.cli.etcdctl.errors import FAILED, CommandError, UsageError, failing_on
from trouped.cli.etcdctl.key_ranges import NO_END, key_range
from trouped.cli.etcdctl.printers import Printer
from trouped.cli.output import warn
from trouped.cli.render.progress import Bar, progress_bar
from trouped.cli.tools.backup_file import refuse_encrypted_name
from trouped.cli.tools.snapshot_restore import FAILURES, bump_of, new_member, record_peer_tls
from trouped.etcdpb.kv_pb2 import KeyValue
from trouped.etcdpb.rpc_pb2 import RangeResponse, ResponseHeader
from trouped.kv.store import KV, REVISION_MAX
from trouped.storage.archive.bucket import Bucket
from trouped.storage.archive.catalog import Chain, list_chains
from trouped.storage.archive.encryption import Identities, read_identities
from trouped.storage.archive.errors import (
    ArchiveError,
    DamagedError,
    OutageError,
    WrongIdentityError,
)
from trouped.storage.archive.patient_bucket import PatientBucket
from trouped.storage.archive.rebuild import (
    SCRATCH_FAILURES,
    Meter,
    Rebuild,
    Target,
    choose_chain,
    scratch_database,
)
from trouped.storage.archive.snapshots import list_snapshots
from trouped.storage.archive.timeline import format_time
from trouped.storage.archive.urls import open_bucket, parse_url
from trouped.storage.archive.verify import (
    problems_before_snapshot,
    problems_of,
    problems_without_replay,
)
from trouped.storage.bolt.dump import dump
from trouped.storage.bolt.restore import make_database, restoring
from trouped.storage.db.database import generation, open_current
from trouped.storage.db.queries import Queries
from trouped.storage.fs.files import OsFiles
from trouped.storage.fs.presence import is_directory, path_exists

PROGRESS_SECONDS: Final = 1.0
EXPORT_PAGE_KEYS: Final = 100
REPEATS_MAX: Final = 3
NOT_VERIFIED: Final = 3
"""The exit code of a `verify` that has found no damage, but could not finish."""


def _on_bucket(command: Callable[[Bucket, Arguments], None]) -> Callable[[Arguments], None]:
    """Make a handler that opens the backup at the URL in its arguments."""

    @failing_on(ArchiveError, OutageError, *FAILURES)
    def handler(arguments: Arguments) -> None:
        (url,) = arguments.positional
        if ":" not in url:
            url = Path(url).absolute().as_uri()
        if isinstance(place := parse_url(url), Path) and not is_directory(place):
            raise CommandError(f'there is no backup, because "{place}" is not a directory')
        previous = signal.signal(signal.SIGTERM, signal.default_int_handler)  # to clean up
        try:
            command(PatientBucket(open_bucket(url), warn), arguments)
        finally:
            signal.signal(signal.SIGTERM, previous)

    return handler


class _ProgressLines:
    """Prints steps to stderr. Lines about the replay are rate-limited, or left to a bar."""

    def __init__(self, bar: Bar) -> None:
        self._pause_seconds = math.inf if bar.is_drawn else PROGRESS_SECONDS
        self._due = 0.0

    def __call__(self, text: str) -> None:
        if not text.startswith("replayed") or time.monotonic() >= self._due:
            self._due = time.monotonic() + self._pause_seconds
            warn(text)


def _meter(bar: Bar) -> Meter | None:
    """Return no meter for a hidden bar, which saves a request for each snapshot's size."""
    return bar.update if bar.is_drawn else None


def _identities(arguments: Arguments) -> Identities | None:
    return read_identities(*arguments.flags["identity"]) if "identity" in arguments.given else None


@contextmanager
def _scratch(exit_code: int) -> Iterator[Path]:
    """Yield the temporary directory, and keep its failures apart from damage in the backup."""
    try:
        yield Path(gettempdir())
    except SCRATCH_FAILURES as error:
        failure = CommandError(f"cannot rebuild the store in TMPDIR: {error}", exit_code)
        failure.add_note("Set TMPDIR to a directory with room for three times the store.")
        raise failure from error


# --- list and verify ------------------------------------------------------------------------------


@_on_bucket
def show_chains(bucket: Bucket, arguments: Arguments) -> None:
    """Run `troupectl backup list`."""
    chains = list_chains(bucket)
    if arguments.wants_json:
        print(json.dumps([_summary(chain) for chain in chains if chain.snapshots]))
        return
    for chain in chains:
        if chain.continues:
            print("no gap: the revisions between these chains need the keys of both")
        elif chain is not chains[0]:
            print("gap: the revisions between these chains cannot be restored")
        print(_described(chain), *_encryption(chain, chains), *_set_aside(chain), sep="\n")
        if chain.holes:
            print(f"  missing or damaged segments: {chain.holes}; run `troupectl backup verify`")


def _summary(chain: Chain) -> dict[str, object]:
    (first_revision, first_ms), (revision, time_ms) = chain.start, chain.end
    return {
        "chain": chain.number,
        "first_revision": first_revision,
        "first_time": format_time(first_ms),
        "last_revision": revision,
        "last_time": format_time(max(time_ms, first_ms)),
        "snapshots": len(chain.snapshots),
        "missing_segments": chain.holes,
        "set_aside_segments": len(chain.set_aside),
        "encrypted": chain.is_encrypted,
        "recipients": chain.recipients,
    }


def _described(chain: Chain) -> str:
    if chain.continues and not chain.snapshots:
        return f"chain {chain.number}: no full snapshot of its own"
    if not chain.snapshots:
        return f"chain {chain.number}: not restorable, because it has no full snapshot"
    return (
        "chain {chain}: revisions {first_revision} to {last_revision}, "
        "{first_time} to {last_time}, snapshots: {snapshots}"
    ).format_map(_summary(chain))


def _encryption(chain: Chain, chains: Sequence[Chain]) -> list[str]:
    if chain.is_encrypted:
        recipients = chain.recipients or ["keys that no intact segment names"]
        return [f"  encrypted for {recipient}" for recipient in recipients]
    is_notable = chain.snapshots and any(other.is_encrypted for other in chains)
    return ["  not encrypted"] if is_notable else []


def _set_aside(chain: Chain) -> list[str]:
    if not chain.set_aside:
        return []
    first, last = chain.set_aside[0], chain.set_aside[-1]
    return [f"  segments {first} to {last} are set aside: they differ from the majority's data"]


@_on_bucket
def verify(bucket: Bucket, arguments: Arguments) -> None:
    """Run `troupectl backup verify`."""
    damaged: list[Chain] = []
    try:
        _verify(bucket, _identities(arguments), damaged)
    except OutageError as error:
        raise CommandError(str(error), FAILED if damaged else NOT_VERIFIED) from None


def _verify(bucket: Bucket, identities: Identities | None, damaged: list[Chain]) -> None:
    chains, unreplayed = list_chains(bucket), 0
    for previous, chain in pairwise([chains[0], *chains]):
        overall, verdict = Bar(), ": OK" if chain.snapshots else ""
        with _scratch(FAILED if damaged else NOT_VERIFIED) as scratch, progress_bar(overall) as bar:
            lines, meter = _ProgressLines(bar), _meter(bar)
            try:
                notes = problems = problems_of(
                    bucket, chain, scratch, lines, meter, overall.update, identities
                )
            except WrongIdentityError as error:
                problems = problems_without_replay(bucket, chain, lines, meter)
                verdict, notes = ": checksums OK", [*problems, f"not replayed: {error}"]
                unreplayed += 1
        if early := problems_before_snapshot(bucket, previous, chain):
            problems, notes = early, [*early, *(note for note in notes if note not in early)]
        verdict = ": DAMAGED" if problems else verdict
        print(
            _described(chain) + verdict,
            *(f"  {note}" for note in notes),
            *_set_aside(chain),
            sep="\n",
        )
        if problems:
            damaged.append(chain)
    if damaged:
        raise CommandError(f"damaged chains: {len(damaged)} of {len(chains)}")
    choose_chain(chains, Target())  # raises an error if no snapshot leads to the newest state
    if unreplayed and identities:
        raise CommandError(
            f"chains that --identity cannot decrypt: {unreplayed} of {len(chains)}", NOT_VERIFIED
        )


# --- restore and export ---------------------------------------------------------------------------


@_on_bucket
def restore_target(bucket: Bucket, arguments: Arguments) -> None:
    """Run `troupectl backup restore`."""
    _despite_expiry(_restore, bucket, arguments)


@_on_bucket
def export(bucket: Bucket, arguments: Arguments) -> None:
    """Run `troupectl backup export`."""
    _despite_expiry(_export, bucket, arguments)


def _despite_expiry(
    command: Callable[[Bucket, Arguments, Identities | None], None],
    bucket: Bucket,
    arguments: Arguments,
) -> None:
    """Run a command, and repeat it if the objects that it missed may have expired meanwhile."""
    identities = _identities(arguments)  # only once, because the file may be a pipe
    for _ in range(REPEATS_MAX):
        oldest = list_snapshots(bucket)[:1]
        try:
            return command(bucket, arguments, identities)
        except DamagedError:
            if list_snapshots(bucket)[:1] <= oldest:
                raise
        warn("a part of the backup has expired meanwhile; starting again")
    return command(bucket, arguments, identities)


def _target(arguments: Arguments) -> Target:
    flags, given = arguments.flags, arguments.given
    if {"to-revision", "to-time"} <= given:
        raise UsageError("--to-revision and --to-time cannot be set at the same time, choose one")
    if "to-revision" in given:
        if not 0 < flags["to-revision"] <= REVISION_MAX:
            raise UsageError(f"--to-revision must be between 1 and {REVISION_MAX}")
        return Target(revision=flags["to-revision"])
    if "to-time" not in given:
        return Target()
    try:
        moment = datetime.fromisoformat(flags["to-time"].upper())
        since_epoch = moment - datetime.fromtimestamp(0, UTC)
    except ValueError, TypeError:  # a TypeError if the time has no zone
        raise UsageError(
            f"--to-time={flags['to-time']} is not a time with a zone, such as 2026-01-31T12:00:00Z"
        ) from None
    return Target(time_ms=since_epoch // timedelta(milliseconds=1))


def _plan(
    bucket: Bucket, target: Target, identities: Identities | None, bar: Bar
) -> tuple[Rebuild, list[Chain]]:
    """Return the replay to a target, and the chains before the one that it uses."""
    chains = list_chains(bucket)
    chain = choose_chain(chains, target, identities)
    if identities and not chain.is_encrypted:
        warn(f"warning: chain {chain.number} is not encrypted, so --identity is not used")
    rebuild = Rebuild(bucket, chain, target, _ProgressLines(bar), _meter(bar), identities)
    return rebuild, [one for one in chains if one.number < (chain.base or chain).number]


def _plan_restore(
    bucket: Bucket, arguments: Arguments, identities: Identities | None, bar: Bar
) -> tuple[Rebuild, list[Chain], int]:
    """Extend `_plan` by the amount by which the revision is raised.

    By default, the result also passes the revisions of later forced starts. A file must do that
    too, because its own restore no longer sees the backup.
    """
    flags, bump = arguments.flags, bump_of(arguments)
    target = replace(_target(arguments), needs_v2_keys=not flags["allow-missing-v2-keys"])
    rebuild, earlier = _plan(bucket, target, identities, bar)
    if "bump-revision" not in arguments.given:
        step = flags["bump-revision"]
        bump += round(rebuild.revisions_after(list_chains(bucket)) / step) * step
    return rebuild, earlier, bump


def _restore(bucket: Bucket, arguments: Arguments, identities: Identities | None) -> None:
    if "output" in arguments.given:
        path = Path(arguments.flags["output"])
        with progress_bar() as bar:
            rebuild, bump = _restore_file(bucket, arguments, identities, path, bar)
    else:
        founding, path, wal_dir = new_member(arguments)
        with progress_bar() as bar, restoring(path, founding, wal_dir) as member:
            rebuild, earlier, bump = _plan_restore(bucket, arguments, identities, bar)
            with rebuild.base(member, earlier) as file:
                make_database(file, member, founding, bump, rebuild.replay, rebuild.loaded)
            record_peer_tls(founding, member)
        if len(founding.members) > 1:
            warn(
                "members refuse each other unless they are restored to exactly the same state. If "
                "the backup may still advance, restore it once with --output, and run `troupectl "
                "snapshot restore` on each member"
            )
    bumped = f", as revision {rebuild.revision + bump}; earlier ones are compacted" if bump else ""
    print(
        f"Restored revision {rebuild.revision} of {format_time(rebuild.time_ms)} to {path}{bumped}"
    )


def _restore_file(
    bucket: Bucket, arguments: Arguments, identities: Identities | None, path: Path, bar: Bar
) -> tuple[Rebuild, int]:
    if arguments.given & {"data-dir", "wal-dir"}:
        raise UsageError("--output writes a snapshot file, so it excludes --data-dir and --wal-dir")
    if arguments.flags["output"] == "-" or arguments.flags["output"].endswith("/"):
        raise UsageError("--output needs the name of a file")
    refuse_encrypted_name(path)
    if path_exists(path):
        raise CommandError(f'output "{path}" exists')
    if not is_directory(path.parent):
        raise CommandError(f'the directory of output "{path}" does not exist')
    rebuild, earlier, bump = _plan_restore(bucket, arguments, identities, bar)
    with (
        scratch_database(rebuild, path.parent, earlier, bump) as directory,
        (directory / "snapshot").open("x+b") as file,
    ):
        os.fchmod(file.fileno(), 0o600)
        expected = (directory / generation(directory)).stat().st_size  # roughly
        bar.poll("writing", lambda: _size(file.name), expected)
        dump(directory, file)
        bar.update("syncing")
        file.flush()
        os.fsync(file.fileno())
        os.rename(file.name, path)
    OsFiles().sync_directory(path.parent)
    return rebuild, bump


def _size(name: str) -> int:
    try:
        return os.stat(name).st_size
    except OSError:  # the work has ended before its bar
        return 0


def _export(bucket: Bucket, arguments: Arguments, identities: Identities | None) -> None:
    printer = Printer(arguments)
    key, end = key_range([arguments.flags["prefix"]], prefix=True, from_key=False)
    with ExitStack() as stack:
        with _scratch(FAILED) as scratch, progress_bar() as bar:
            rebuild, earlier = _plan(bucket, _target(arguments), identities, bar)
            directory = stack.enter_context(scratch_database(rebuild, scratch, earlier))
        warn(f"keys at revision {rebuild.revision} of {format_time(rebuild.time_ms)}")
        header = ResponseHeader(revision=rebuild.revision)
        _, connection = open_current(directory)
        with closing(connection):
            scan = Queries(connection).scan
            while page := scan(key, None if end == NO_END else end, limit=EXPORT_PAGE_KEYS):
                printer.print(RangeResponse(header=header, kvs=map(_key_value, page)))
                key = page[-1][0] + b"\0"


def _key_value(kv: KV) -> KeyValue:
    key, value, created, modified, version, lease = kv
    return KeyValue(
        key=key,
        value=value,
        create_revision=created,
        mod_revision=modified,
        version=version,
        lease=lease,
    )
