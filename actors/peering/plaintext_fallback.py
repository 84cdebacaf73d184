"""Decides when a member with peer TLS may still use plaintext, and records when that ends.

Plaintext is allowed in two cases. Each case ends permanently once a marker file is written to the
data directory.

- trouped 0.1 accepts the TLS flags but speaks plaintext, even at https:// URLs. While a member of
  that release may be in the cluster, newer members fall back to plaintext. A member decides this
  from its own data directory, never from what a peer claims.
- While a cluster moves to https:// one member at a time, the members that still have http:// URLs
  have no certificate. Their plaintext connections are accepted
  (transport/peers/plaintext_policy.py).
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

TLS_ONLY: Final = Path("member", "peer-tls")
"""Marks a member that refuses all plaintext connections at its https:// URLs."""
NO_FALLBACK: Final = Path("member", "no-plaintext-fallback")
"""Marks a member that no longer falls back to plaintext for peers of release 0.1.

The member was created after release 0.1, or has seen all members run a later release. The release
recorded in the database cannot replace this marker, because a peer that claims to run 0.1 lowers
that record again.
"""


def is_marked(data_dir: Path, marker: Path = TLS_ONLY) -> bool:
    """Return whether the marker file exists."""
    return (data_dir / marker).exists()


def mark(data_dir: Path, marker: Path = TLS_ONLY) -> None:
    """Create the marker file durably. Raises OSError."""
    path = data_dir / marker
    if not path.exists():  # another user may own it
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
    directory = os.open(path.parent, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


def may_fall_back(data_dir: Path) -> bool:
    """Return whether this member may fall back from TLS to plaintext.

    It may if its own data directory shows that a member of release 0.1, which has no TLS, could be
    in the cluster.
    """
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
