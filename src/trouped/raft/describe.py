"""Formats configurations and their changes as etcd-io/raft does, for traces."""

from __future__ import annotations

from collections.abc import Iterable

from trouped.base.redaction import escaped
from trouped.raft.conf_change_codec import Change, as_v2
from trouped.raft.state import ConfState


def quote(data: bytes) -> str:
    """Return `data` in double quotes, with unprintable characters escaped."""
    text = data.replace(b"\\", b"\\\\").replace(b'"', b'\\"').decode(errors="surrogateescape")
    return f'"{escaped(text)}"'


def _ids(ids: Iterable[int]) -> str:
    return "[" + " ".join(map(str, ids)) + "]"


def describe_conf_state(state: ConfState) -> str:
    """Return the configuration in one line."""
    return (
        f"Voters:{_ids(state.voters)} VotersOutgoing:{_ids(state.voters_outgoing)} "
        f"Learners:{_ids(state.learners)} LearnersNext:{_ids(state.learners_next)} "
        f"AutoLeave:{str(state.auto_leave).lower()}"
    )


def describe_conf_change(change: Change) -> str:
    """Format a configuration change as one line."""
    general = as_v2(change)
    parts = [f"transition:{general.transition}"]
    parts += [f"changes:{{type:{c.type} node_id:{c.node_id}}}" for c in general.changes]
    if general.context:
        parts.append(f"context:{quote(general.context)}")
    return " ".join(parts)
