"""Joining a running cluster: what a new member was told of itself, and where that is kept.

Root has asked the cluster and written it down as `member/invitation` before any actor starts
(supervisor/bootstrap/join.py). The raft node begins an empty log in this name; all else comes from the
leader. Until the member's own database lists it, links go to whoever says to be a member: without
them nobody could be answered.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from trouped.storage.fs.failures import LostDataError
from trouped.storage.fs.files import default_files, write_durably
from trouped.transport.local.context import ActorContext
from trouped.transport.peers.membership.announce import JoinInfo

FILE: Final = "invitation"


def is_invited(data_dir: Path) -> bool:
    """Tell whether a member has joined a running cluster, or is about to."""
    return (data_dir / "member" / FILE).exists()


def invite(data_dir: Path, invitation: JoinInfo) -> None:
    """Write down who a member is; an earlier word is replaced."""
    write_durably(data_dir / "member" / FILE, invitation.encode(), default_files())


def read_invitation(data_dir: Path) -> JoinInfo:
    """Return what was written down. Raises LostDataError if nothing was."""
    try:
        return JoinInfo.decode((data_dir / "member" / FILE).read_bytes())
    except FileNotFoundError:
        raise LostDataError("the log is gone, and nothing says who this member is") from None


def forget_invitation(data_dir: Path) -> None:
    """Found a cluster after all: a start that was to join another got no further than this."""
    (data_dir / "member" / FILE).unlink(missing_ok=True)


def log_directory(context: ActorContext) -> Path:
    """Return where a member keeps its log."""
    return Path(context.config.wal_dir or context.data_dir / "member" / "wal")
