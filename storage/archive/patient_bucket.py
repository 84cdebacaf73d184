"""Lets a command that reads an archive wait for its destination, and tell an outage from damage.

Restores work around an object that cannot be read, and otherwise say up to which revision the
backup is usable. That would be false if the destination as a whole is down.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice
from math import inf
from typing import Final

from trouped.environment import env
from trouped.storage.archive.bucket import Bucket
from trouped.storage.archive.errors import ArchiveError, DamagedError, OutageError, TransientError
from trouped.storage.archive.segment import SEGMENTS
from trouped.storage.archive.snapshots import SNAPSHOTS

PATIENCE_SECONDS: Final = 30.0
PAUSE_SECONDS: Final = 0.5
PROBES_MAX: Final = 3
"""If this many other objects cannot be read either, the destination counts as down."""


class PatientBucket:
    """Implements `Bucket`. Reads also raise OutageError, and any thread may make them."""

    def __init__(self, bucket: Bucket, report: Callable[[str], None]) -> None:
        self._bucket = bucket
        self._report = report
        self._reported_at = -inf

    def read(self, name: str) -> Iterator[bytes]:
        """Implement `Bucket.read`. ArchiveError means that only this object cannot be read."""
        delivered, deadline, others_work = 0, inf, False
        while True:
            try:
                offset = 0
                for chunk in self._bucket.read(name):  # objects never change
                    offset += len(chunk)
                    if offset > delivered:
                        yield chunk[delivered - offset :]
                        delivered, deadline, others_work = offset, inf, False
            except DamagedError:
                raise
            except ArchiveError as error:
                deadline = min(deadline, env.monotonic() + PATIENCE_SECONDS)
                if self._waited(error, deadline):
                    continue
                if others_work:
                    raise
                others_work = self._can_read_another(name)  # the outage may have just ended
                if not others_work:
                    raise OutageError(error) from None
            else:
                return

    def names(self, folder: str, after: str = "") -> Iterator[str]:
        """Implement `Bucket.names`."""
        deadline = inf
        while True:
            try:
                return self._bucket.names(folder, after)
            except ArchiveError as error:
                deadline = min(deadline, env.monotonic() + PATIENCE_SECONDS)
                if not self._waited(error, deadline):
                    raise OutageError(error) from None

    def _waited(self, error: ArchiveError, deadline: float) -> bool:
        """Pause and return True if another attempt is due."""
        now = env.monotonic()
        if not isinstance(error, TransientError) or now >= deadline:
            return False
        if now >= self._reported_at + PATIENCE_SECONDS:
            self._reported_at = now
            self._report(f"warning: {error}; trying again for {PATIENCE_SECONDS:g} s")
        env.sleep(PAUSE_SECONDS)
        return True

    def _can_read_another(self, name: str) -> bool:
        listed = chain.from_iterable(map(self._bucket.names, (SNAPSHOTS, SEGMENTS)))
        with suppress(ArchiveError):  # the caller reports its own error
            others = islice((other for other in listed if other != name), PROBES_MAX)
            return any(map(self._can_read, others))
        return False

    def _can_read(self, name: str) -> bool:
        try:
            next(self._bucket.read(name), b"")
        except ArchiveError:
            return False
        return True

    def size(self, name: str) -> int:
        """Implement `Bucket.size`, which only progress bars need."""
        return self._bucket.size(name)

    def create(self, name: str, chunks: Iterable[bytes]) -> None:
        """Implement `Bucket.create`."""
        self._bucket.create(name, chunks)

    def delete(self, names: Sequence[str]) -> None:
        """Implement `Bucket.delete`."""
        self._bucket.delete(names)

    def identity(self) -> object:
        """Implement `Bucket.identity`."""
        return self._bucket.identity()
