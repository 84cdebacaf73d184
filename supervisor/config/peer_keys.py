"""Checks the peer CURVE keys before startup, so that a wrong path does not crash actors later."""

from __future__ import annotations

from pathlib import Path

from trouped.supervisor.config.config import Config
from trouped.supervisor.config.errors import StartError
from trouped.transport.peers.zeromq.curve import Keys, PeerKeyError


def check_peer_keys(config: Config) -> None:
    """Raise StartError if the CURVE keys are unreadable or this member's two keys do not match."""
    if not config.peer_curve_secret_file:
        return
    try:
        keys = Keys(Path(config.peer_curve_secret_file), Path(config.peer_curve_allow_dir))
    except PeerKeyError as error:
        raise StartError(str(error)) from None
    known = keys.members.get(config.name)
    if known is not None and known != keys.public:
        raise StartError(
            f"peer key {config.peer_curve_secret_file} does not belong to "
            f"{Path(config.peer_curve_allow_dir, config.name)}.pub"
        )
