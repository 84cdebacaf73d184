"""Creates Raft snapshot files from the live database, and verifies those received from peers.

Rules:

1. A snapshot is a copy of the database made in one read transaction, so it holds the state after
   exactly one Raft entry. That entry's index is read from the copy. The copy does not block the
   database's writer, and the writer does not block the copy.
2. A received file gets its final name, `db.<term>-<index>`, only when it is complete, verified and
   synced. A file with such a name is never overwritten or replaced.
3. Unfinished files have names that start with `snapshot.`, so they cannot be mistaken for a
   database.
4. While this process has a file open through SQLite, it never opens the file directly as well.
   Closing the second descriptor would drop SQLite's POSIX locks on the file.
5. The sender checks the pages in the same reading that gives the file's SHA-256. A wrong page
   checksum under a right SHA-256 thus comes from an older release, and the receiver updates it.

Long operations are generators that yield after about a millisecond of work and return their result.
The caller interleaves them with other work and sets the pace.
"""

from __future__ import annotations

import functools
import hashlib
import re
from collections.abc import Callable, Generator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import apsw

from trouped.base.records import frozen
from trouped.raft.state import ConfState
from trouped.storage.db.checksum_markers import MARKERS
from trouped.storage.db.database import (
    DamagedDatabaseError,
    DatabaseError,
    DiskFullError,
    open_copy,
    open_current,
    open_snapshot,
    snapshot_name,
)
from trouped.storage.db.queries import Queries
from trouped.storage.db.store import load_conf_state
from trouped.storage.fs.failures import is_disk_full
from trouped.storage.fs.files import Files
from trouped.storage.fs.write_behind import begin_writing, descriptor_of
from trouped.storage.integrity import rows
from trouped.storage.integrity.pages import Pages

STEP_BYTES: Final = 1 << 20
CHECKSUM_BYTES: Final = 32
PROGRESS_STEPS: Final = 100_000  # of SQLite's virtual machine
SPARE_BYTES: Final = 16 << 20
"""The free disk space that a snapshot must leave, because a full disk stops puts."""
MAKING: Final = "snapshot.making"
_OUTGOING: Final = r"snapshot\.out\.(\d+)-(\d+)\.([0-9a-f]{64})"
_INCOMING: Final = r"snapshot\.in\.(\d+)-(\d+)\.(\d+)\.([0-9a-f]{64})"

UNREADABLE: Final = (
    DatabaseError,
    ValueError,
    TypeError,
    apsw.CorruptError,
    apsw.IOError,
    apsw.NotADBError,
    apsw.SQLError,
)
"""The errors that reading an invalid snapshot file can raise."""


class SnapshotError(Exception):
    """A received file does not match what the sender announced; the message says how."""


@frozen
class SnapshotFile:
    """A complete snapshot file, ready to send. It holds the state after entry `index` of `term`.

    `conf_state` is the Raft configuration at that entry, `size` is in bytes, and `checksum` is
    SHA-256.
    """

    path: Path
    index: int
    term: int
    conf_state: ConfState
    size: int
    checksum: bytes

    def holds_member(self, member_id: int) -> bool:
        """Return whether a member belongs to the configuration in the file."""
        conf = self.conf_state
        groups = (conf.voters, conf.learners, conf.voters_outgoing, conf.learners_next)
        return any(member_id in group for group in groups)


@frozen
class Announced:
    """The sender's description of an incoming snapshot. Fields are as in SnapshotFile."""

    index: int
    term: int
    size: int
    checksum: bytes

    @property
    def partial_name(self) -> str:
        """The name of the incomplete file. It encodes everything needed to resume the transfer."""
        return f"snapshot.in.{self.term}-{self.index}.{self.size}.{self.checksum.hex()}"

    @property
    def final_name(self) -> str:
        """The name that the file gets once it is complete and verified."""
        return snapshot_name(self.term, self.index)


def make(directory: Path, files: Files) -> Generator[None, None, SnapshotFile]:
    """Copy the current database to a new snapshot file.

    The file is not synced: it is needed only until it has been sent, and its checksum reveals any
    damage from a power loss. Raises DiskFullError, before anything is written if the disk clearly
    has too little space. After an error, the partial file is removed.
    """
    path = directory / MAKING
    _remove(path, files)
    try:
        yield from _copy(directory, path, files)
        index, term, conf_state = read_metadata(path)
        with closing(open_snapshot(path)) as copy:
            for table in rows.TABLES:
                yield from rows.check_table(Queries(copy), table)
        checksum, size = yield from checksum_of(path, files, _check_pages)
    except (apsw.Error, DatabaseError, OSError, GeneratorExit):
        _remove(path, files)
        raise
    final = directory / f"snapshot.out.{term}-{index}.{checksum.hex()}"
    files.rename(path, final)
    return SnapshotFile(final, index, term, conf_state, size, checksum)


def _copy(directory: Path, path: Path, files: Files) -> Generator[None, None, None]:
    _, source = open_current(directory)
    try:
        page_bytes = source.pragma("page_size")
        size = source.pragma("page_count") * page_bytes
        if files.free_bytes(directory) < size + SPARE_BYTES:
            raise DiskFullError(f"no room for {size} bytes")
        source.execute("BEGIN")
        # Start the read transaction now, which takes a first read. Without an open transaction,
        # every commit by the writer would restart the copy.
        source.execute("SELECT applied_index FROM progress").fetchall()
        copy = open_copy(path, source)
        try:
            descriptor = descriptor_of(path)
            with copy.backup("main", source, "main") as backup:
                while not backup.done:
                    backup.step(STEP_BYTES // page_bytes)
                    begin_writing(descriptor)  # otherwise a later sync would write it all at once
                    yield
            source.execute("COMMIT")
            mode = copy.pragma("journal_mode", "DELETE")  # one file, with no -wal or -shm
            assert mode == "delete", f"the copy stays in mode {mode}"
        except apsw.IOError as error:
            if not is_disk_full(error, copy.system_errno):
                raise
            raise DiskFullError(str(error)) from error
        finally:
            copy.close()
    finally:
        source.close()


def read_metadata(path: Path) -> tuple[int, int, ConfState]:
    """Return (index, term, Raft configuration) of a snapshot file. Raises DatabaseError."""
    connection = open_snapshot(path)
    try:
        queries = Queries(connection)
        statement = "SELECT applied_index, applied_term FROM progress"
        ((index, term),) = queries.execute(statement).fetchall()
        return index, term, load_conf_state(queries)
    finally:
        connection.close()


def _check_pages(data: bytes, offset: int, files: Files, descriptor: int) -> None:
    if damaged := Pages(functools.partial(files.pread, descriptor)).damaged(data, offset):
        raise DamagedDatabaseError(f"the database's page at offset {damaged[0]} is damaged")


def _update_pages(data: bytes, offset: int, files: Files, descriptor: int) -> None:
    with suppress(DamagedDatabaseError):  # `verify` goes on to reject a file with a bad header
        pages = Pages(functools.partial(files.pread, descriptor))
        pages.update_checksums(data, offset, files, descriptor)


def checksum_of(
    path: Path, files: Files, visit: Callable[[bytes, int, Files, int], None]
) -> Generator[None, None, tuple[bytes, int]]:
    """Return (SHA-256, size in bytes) of a file, and `visit` each chunk that was hashed.

    This process must not have the file open through SQLite, whose locks would be dropped.
    """
    digest = hashlib.sha256()
    descriptor = files.open(path)
    try:
        size = 0
        while data := files.pread(descriptor, STEP_BYTES, size):
            digest.update(data)
            visit(data, size, files, descriptor)
            size += len(data)
            yield
    finally:
        files.close(descriptor)
    return digest.digest(), size


def recheck(path: Path, files: Files) -> Generator[None, None, SnapshotFile | None]:
    """Verify an outgoing snapshot left by an earlier process; return None if it is damaged."""
    found = re.fullmatch(_OUTGOING, path.name)
    assert found is not None, f"{path.name} was not made to be sent"
    try:
        checksum, size = yield from checksum_of(path, files, _check_pages)
    except DamagedDatabaseError:
        return None
    if checksum.hex() != found[3]:
        return None
    index, term, conf_state = read_metadata(path)
    return SnapshotFile(path, index, term, conf_state, size, checksum)


def verify(
    path: Path,
    announced: Announced,
    conf_state: ConfState,
    files: Files,
    report_progress: Callable[[], None] = lambda: None,
) -> Generator[None, None, None]:
    """Verify a received snapshot against the sender's description. Raises SnapshotError.

    This checks the SHA-256, the format, the structure of all tables (quick_check), and that the
    index, term and configuration are those given to Raft. The structure check cannot yield, however
    large the file is. It calls `report_progress()` periodically instead, to show that the process
    is not stuck.
    """
    checksum, size = yield from checksum_of(path, files, _update_pages)
    if size != announced.size:
        raise SnapshotError(f"{size} bytes instead of {announced.size}")
    if checksum != announced.checksum:
        raise SnapshotError("the checksum differs")
    try:
        connection = open_snapshot(path)
        watch_progress(connection, report_progress)
        try:
            ((answer,),) = connection.execute("PRAGMA quick_check(1)").fetchall()
        finally:
            connection.close()
        yield
        found = read_metadata(path)
    except UNREADABLE as error:
        raise SnapshotError(str(error)) from error
    if answer != "ok":
        raise SnapshotError(f"quick_check: {answer}")
    if found != (announced.index, announced.term, conf_state):
        raise SnapshotError(f"holds {found}, not index {announced.index} of {announced.term}")


def watch_progress(connection: apsw.Connection, report_progress: Callable[[], None]) -> None:
    """Call `report_progress()` periodically during the connection's long statements."""

    def report() -> bool:
        report_progress()
        return False  # SQLite continues

    connection.set_progress_handler(report, PROGRESS_STEPS)


def publish(directory: Path, announced: Announced, files: Files) -> Path:
    """Durably give a verified file its final name: sync it, rename it, sync the directory.

    Raises OSError, in which case no file has the final name.
    """
    partial, final = directory / announced.partial_name, directory / announced.final_name
    assert not final.exists(), f"{final} exists: it may be in use"
    for suffix in ("-wal", "-shm", "-journal"):  # SQLite would apply stale ones to this file
        _remove(directory / (announced.final_name + suffix), files)
    descriptor = files.open(partial)
    try:
        files.fdatasync(descriptor)
    finally:
        files.close(descriptor)
    files.rename(partial, final)
    try:
        files.sync_directory(directory)
    except OSError:
        files.unlink(final)
        raise
    return final


@frozen
class Leftovers:
    """Snapshot files that an earlier process left: the newest outgoing and incoming ones."""

    outgoing: Path | None
    incoming: Announced | None


def sort_leftovers(directory: Path, files: Files) -> Leftovers:
    """Clean up the snapshot files of an earlier process; return those that can be resumed."""
    outgoing: dict[tuple[int, int], str] = {}
    incoming: dict[tuple[int, int], Announced] = {}
    for name in files.list(directory):
        if found := re.fullmatch(_OUTGOING, name):
            outgoing[int(found[2]), int(found[1])] = name
        elif found := re.fullmatch(_INCOMING, name):
            term, index, size = int(found[1]), int(found[2]), int(found[3])
            incoming[index, term] = Announced(index, term, size, bytes.fromhex(found[4]))
    newest = outgoing[max(outgoing)] if outgoing else None
    half = incoming[max(incoming)] if incoming else None
    kept = {*MARKERS, newest, half.partial_name if half else None}
    for name in files.list(directory):
        if name.startswith("snapshot.") and name not in kept:
            files.unlink(directory / name)
    return Leftovers(directory / newest if newest else None, half)


def _remove(path: Path, files: Files) -> None:
    if path.exists():
        files.unlink(path)
