"""Passes the messages on which an actor has crashed to its supervisor, for the crash report."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from trouped.actors.runtime.summaries import outline, summary
from trouped.base.detail import Detail
from trouped.transport.local.address import fatal_messages_file


def save(run_dir: Path, name: str, incarnation: int, messages: Sequence[tuple[str, Any]]) -> None:
    """Describe (sender, message) pairs in the run directory, without values. Raises OSError."""
    rows = [
        {"sender": sender, **outline(body, Detail.NONE), "with_keys": summary(body, Detail.KEYS)}
        for sender, body in messages
    ]
    path = fatal_messages_file(run_dir, name, incarnation)
    path.touch(0o600)
    path.write_text(json.dumps(rows))
