"""Downloads a snapshot of the source, and reads the parts that a copy needs."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Final

from trouped.actors.source.client import Source
from trouped.actors.source.connection import SourceError
from trouped.etcdpb.rpc_pb2 import SnapshotRequest, SnapshotResponse
from trouped.kv.store import Row
from trouped.net.client.calls import parse
from trouped.storage.bolt.load import check
from trouped.storage.bolt.pages import BoltError
from trouped.storage.bolt.reader import BoltFile
from trouped.storage.bolt.records import KEY, compact_revision, decode_changes
from trouped.storage.bolt.v2 import START_BYTES, V2
from trouped.storage.db.bump import RESTORED_REVISION_MAX
from trouped.storage.fs.failures import raise_if_io_error

SILENCE_SECONDS: Final = 120.0
"""The longest wait for a part of the snapshot. trouped writes it in full before it sends any."""


@asynccontextmanager
async def downloaded(source: Source, path: Path) -> AsyncIterator[BoltFile]:
    """Provide a verified snapshot, stored at `path` in the meantime. Raises CallError."""
    try:
        parts = await source.open("Maintenance/Snapshot", SnapshotRequest(), needs_history=False)
        with closing(parts), path.open("wb") as out:
            while part := await asyncio.wait_for(parts.next(), SILENCE_SECONDS):
                out.write(parse(SnapshotResponse, part).blob)
        with BoltFile(path) as file:
            await asyncio.to_thread(_check_sha, path)
            check(file)
            yield file
    except (BoltError, OSError) as error:
        raise_if_io_error(error)
        reason = str(error) or "the download has stalled"
        raise SourceError(f"cannot use the source's snapshot: {reason}") from None
    finally:
        path.unlink(missing_ok=True)


async def may_have_v2_keys(source: Source) -> bool:
    """Return whether the source has ever had v2 keys, from a snapshot's start. Raises CallError."""
    start = b""
    parts = await source.open("Maintenance/Snapshot", SnapshotRequest())
    with closing(parts):
        try:
            while len(start) < START_BYTES and (
                part := await asyncio.wait_for(parts.next(), SILENCE_SECONDS)
            ):
                start += parse(SnapshotResponse, part).blob
        except TimeoutError:
            raise SourceError("the source's snapshot has stalled") from None
    return V2 in start[:START_BYTES]


def _check_sha(path: Path) -> None:
    with BoltFile(path) as file:  # its own descriptor, because the thread may outlive its caller
        file.check_sha()


class History:
    """The key history in a snapshot. `revision` and `blanks` are complete once it has been read."""

    def __init__(self, file: BoltFile) -> None:
        self._file = file
        self.compact_revision = compact_revision(file)
        self.revision = max(1, self.compact_revision)
        self.blanks: list[int] = []

    def rows(self) -> Iterator[Row]:
        """Yield the rows in order. Raises BoltError."""
        for row in map(Row._make, decode_changes(self._file.entries(KEY))):
            self.revision = max(self.revision, row.revision)
            if row.key:
                yield row
            else:
                self.blanks.append(row.revision)
        if self.revision > RESTORED_REVISION_MAX:
            raise BoltError(f"revision {self.revision} is beyond what trouped can count to")
