"""When a member with peer TLS may still use plaintext, and what it records about that.

There are two cases, and each ends for good once a marker file is written:

- Release 0.1 accepts the TLS flags but speaks plaintext, even at https:// URLs. While a member of
  that release may be in the cluster, others fall back to plaintext. That is decided from this
  member's own data directory, never from what a peer claims.
- While a cluster moves to https:// one member at a time, those still listed at http:// have no
  certificate. Their connections are accepted (transport/peers/plaintext_policy.py).
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

TLS_ONLY: Final = Path("member", "peer-tls")
"""Marks a member that refuses plaintext at its https:// URLs in both cases."""
NO_FALLBACK: Final = Path("member", "no-plaintext-fallback")
"""Marks a member that was created after release 0.1, or has seen all members run a later one.

The release in the database is not enough: a peer that claims to run 0.1 lowers it again.
"""


def is_marked(data_dir: Path, marker: Path = TLS_ONLY) -> bool:
    """Return whether the marker file exists."""
    return (data_dir / marker).exists()


def mark(data_dir: Path, marker: Path = TLS_ONLY) -> None:
    """Create the marker file durably. Raises OSError."""
    path = data_dir / marker
    os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
    directory = os.open(path.parent, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


def may_fall_back(data_dir: Path) -> bool:
    """Return whether, by this member's own data, a member of release 0.1 may be in the cluster."""
    from trouped.storage.db.database import exists  # deferred: the supervisor needs no SQLite
    from trouped.storage.read.reader import Reader

    database = data_dir / "member" / "db"
    if is_marked(data_dir) or is_marked(data_dir, NO_FALLBACK) or not exists(database):
        return False
    reader = Reader(database)
    try:
        with reader.view() as view:
            return view.release() == 0
    finally:
        reader.close()
