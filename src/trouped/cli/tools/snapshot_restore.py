"""`troupectl snapshot restore`, with the flags and messages of `etcdutl snapshot restore`."""

import json
import os
import sys
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from trouped.base.image import IN_CONTAINER
from trouped.base.start_error import StartError
from trouped.cli.command import Arguments
from trouped.cli.etcdctl.errors import UsageError, failing_on
from trouped.cli.render.progress import Bar, progress_bar
from trouped.cli.tools.backup_file import open_backup
from trouped.kv.identity import cluster_id
from trouped.net.urls import format_initial_cluster, parse_initial_cluster, parse_urls
from trouped.storage.archive.errors import BadKeyError
from trouped.storage.bolt.load import check
from trouped.storage.bolt.pages import BoltError
from trouped.storage.bolt.reader import BoltFile
from trouped.storage.bolt.restore import NewCluster, make_database, restoring
from trouped.storage.bolt.unfinished import CANCELLED, unfinished_restore
from trouped.storage.db.database import DatabaseError
from trouped.storage.fs.presence import path_exists
from trouped.storage.salvage.images import is_database
from trouped.storage.wal.errors import WalDiskError, WalSpaceError
from trouped.supervisor.config.resolver import resolve_host
from trouped.supervisor.config.url_compare import difference
from trouped.supervisor.image import default_data_dir, refuse_unused_volume
from trouped.supervisor.startup.data_directory import check_path_length
from trouped.transport.local.log import timestamp
lazy from trouped.cli.tools.salvage import backup_of_database

NO_HASH: Final = "snapshot missing hash but --skip-hash-check=false"
FAILURES: Final = (
    BoltError,
    BadKeyError,
    ValueError,
    DatabaseError,
    StartError,
    WalDiskError,
    WalSpaceError,
)


@failing_on(*FAILURES)
def restore_file(arguments: Arguments) -> None:
    """Run `troupectl snapshot restore`."""
    flags = arguments.flags
    if len(arguments.positional) != 1:
        raise UsageError("snapshot restore requires exactly one argument")
    bump = bump_of(arguments)
    (name,) = arguments.positional
    founding, data_dir, wal_dir = new_member(arguments)
    paths = {
        "path": name,
        "wal-dir": str(wal_dir or data_dir / "member" / "wal"),
        "data-dir": str(data_dir),
    }

    def fill(member: Path, file: BoltFile, bar: Bar) -> int:
        _log("restoring snapshot", paths)
        revision = make_database(
            file, member, founding, bump, progress=partial(bar.update, "loading")
        )
        record_peer_tls(founding, member)
        return revision

    if is_database(Path(name)):
        if not flags["skip-hash-check"]:
            raise BoltError(NO_HASH)
        with (
            progress_bar() as bar,
            restoring(data_dir, founding, wal_dir) as member,
            backup_of_database(Path(name), member, bar) as backup,
            BoltFile(backup) as file,
        ):
            revision = fill(member, file, bar)
    else:
        with (
            _checked(arguments, data_dir) as (file, hashing),
            progress_bar() as bar,
            restoring(data_dir, founding, wal_dir) as member,
        ):
            revision = fill(member, file, bar)
            hashing.result()
    _log_members(founding)
    if bump:
        revisions = {"latest-revision": revision - bump, "new-latest-revision": revision}
        _log("raised the revision, and marked all earlier ones as compacted", revisions)
    _log("restored snapshot", paths)


@contextmanager
def _checked(arguments: Arguments, data_dir: Path) -> Iterator[tuple[BoltFile, Future[None]]]:
    """Open a backup, and verify its hash in the background."""
    skips_hash = arguments.flags["skip-hash-check"]
    # TMPDIR may be small or in memory, so an encrypted backup is decrypted on the target's volume.
    scratch = next(folder for folder in (data_dir, *data_dir.parents) if path_exists(folder))
    with open_backup(arguments, "open", scratch) as file, ThreadPoolExecutor(1) as pool:
        if not (skips_hash or file.has_sha):
            raise BoltError(NO_HASH)
        hashing = pool.submit((lambda: None) if skips_hash else file.check_sha)
        try:
            check(file)
            yield file, hashing
        except BoltError:
            hashing.result()  # a wrong hash explains any other damage
            raise


def bump_of(arguments: Arguments) -> int:
    """Return the amount by which a restore raises the revision. Raises UsageError."""
    flags, given = arguments.flags, arguments.given
    is_for_file = "output" in given and "bump-revision" not in given  # its restore will raise it
    bump: int = 0 if is_for_file else flags["bump-revision"]
    if "mark-compacted" in given and bool(bump) != flags["mark-compacted"]:
        raise UsageError(
            "--mark-compacted contradicts --bump-revision: remove it, and set --bump-revision=0 "
            "to keep the history"
        )
    return bump


def new_member(arguments: Arguments) -> tuple[NewCluster, Path, Path | None]:
    """Return a restore's cluster, data directory and Raft log directory. Raises ValueError."""
    flags = arguments.flags
    founding = _founding(arguments)
    data_dir = Path(flags["data-dir"] or default_data_dir(flags["name"]))
    wal_dir = Path(flags["wal-dir"]) if flags["wal-dir"] else None
    if os.environ.get(IN_CONTAINER):
        refuse_unused_volume(data_dir)
    _check_directories_unused(data_dir, wal_dir)
    return founding, data_dir, wal_dir


def record_peer_tls(founding: NewCluster, member: Path) -> None:
    """Record in the directory of a member that is being restored whether its peers use TLS."""
    if any(url.startswith("https:") for url in founding.members[founding.name]):
        from trouped.actors.peering.markers import TLS_ONLY, mark

        mark(member, Path(TLS_ONLY.name))


def _log(message: str, fields: Mapping[str, object]) -> None:
    """Log a message and its fields to standard error, in the format of etcdutl's log lines."""
    print(timestamp(time.time()), "info", message, json.dumps(fields), sep="\t", file=sys.stderr)


def _log_members(founding: NewCluster) -> None:
    names = founding.ids()
    for member in sorted(names):
        fields = {
            "cluster-id": f"{cluster_id(sorted(names)):x}",
            "local-member-id": "0",  # as in etcdutl's line
            "added-peer-id": f"{member:x}",
            "added-peer-peer-urls": list(founding.members[names[member]]),
            "added-peer-is-learner": False,
        }
        _log("added member", fields)


def _founding(arguments: Arguments) -> NewCluster:
    """Return the initial membership of the restored cluster. Raises ValueError."""
    flags = arguments.flags
    name = flags["name"]
    members = parse_initial_cluster(flags["initial-cluster"])
    advertised = [url.text for url in parse_urls(flags["initial-advertise-peer-urls"].split(","))]
    if name not in members:
        raise ValueError(f'couldn\'t find local name "{name}" in the initial cluster configuration')
    differs = difference(advertised, members[name], resolve_host)
    if differs:
        raise ValueError(
            f"--initial-cluster has {format_initial_cluster({name: members[name]})} but missing "
            f"from --initial-advertise-peer-urls={','.join(advertised)} ({differs})"
        )
    return NewCluster(name, members, flags["initial-cluster-token"])


def _check_directories_unused(data_dir: Path, wal_dir: Path | None) -> None:
    check_path_length(data_dir, "data dir")
    if wal_dir is not None:
        check_path_length(wal_dir, "wal dir")
    try:
        taken = any(entry.name != CANCELLED for entry in data_dir.iterdir())
    except FileNotFoundError:
        taken = False
    except OSError:
        taken = True
    if taken:
        raise ValueError(
            unfinished_restore(data_dir) or f'data-dir "{data_dir}" not empty or could not be read'
        )
    if wal_dir is not None and path_exists(wal_dir):
        raise ValueError(f'wal-dir "{wal_dir}" exists')
    if wal_dir is not None and data_dir.resolve().is_relative_to(wal_dir.resolve()):
        raise ValueError(f'wal-dir "{wal_dir}" must not be or contain the data-dir')
