"""Makes a configuration (the set of voters and learners) the active one on a Raft node.

The configuration comes from storage at startup, from a snapshot, or from an applied change.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from trouped.raft import replication
from trouped.raft.conf_change import Change, Changer, Configured, as_v2
from trouped.raft.conf_change import restore as restore_configuration
from trouped.raft.config import INFO
from trouped.raft.messages import NONE
from trouped.raft.roles import LEADER
from trouped.raft.state import ConfState
from trouped.raft.tracker import Tracker

if TYPE_CHECKING:
    from trouped.raft.node import Raft


def restore(r: Raft, conf_state: ConfState) -> None:
    """Replace the node's configuration with a stored one. Raises ConfChangeError."""
    r.tracker = Tracker(r.tracker.max_inflight, r.tracker.max_inflight_bytes)
    configured = restore_configuration(
        conf_state,
        last_index=r.log.last_index,
        max_inflight=r.tracker.max_inflight,
        max_inflight_bytes=r.tracker.max_inflight_bytes,
    )
    switch_to_config(r, configured)


def apply_conf_change(r: Raft, change: Change) -> ConfState:
    """Apply a committed membership change to the node, and return the new configuration.

    Raises ConfChangeError, in which case nothing changes.
    """
    changer = Changer(
        r.tracker.config,
        r.tracker.progress,
        last_index=r.log.last_index,
        max_inflight=r.tracker.max_inflight,
        max_inflight_bytes=r.tracker.max_inflight_bytes,
    )
    return switch_to_config(r, changer.apply(as_v2(change)))


def switch_to_config(r: Raft, configured: Configured) -> ConfState:
    """Make `configured` the node's active configuration, and return it as a ConfState.

    A leader also commits what the new quorum allows and probes new members. If the leader itself
    was removed or demoted, it steps down when step_down_on_removal is set.
    """
    tracker = r.tracker
    tracker.switch(*configured)
    r.deferred.intersection_update(tracker.progress)
    r.trace(INFO, f"{r.id:x} switched to configuration {tracker.config}")
    conf_state = tracker.config.conf_state()
    ours = tracker.progress.get(r.id)
    r.is_learner = ours is not None and ours.is_learner
    if r.state is not LEADER:
        return conf_state
    if ours is None or r.is_learner:
        # Unless step_down_on_removal is set, a removed leader keeps leading until a quorum knows of
        # its removal. Meanwhile it does not count itself (Raft paper, 6).
        if r.step_down_on_removal:
            r.become_follower(r.term, NONE)
        return conf_state
    if r.log.maybe_commit(r.tracker.committed(), r.term):
        # A smaller quorum can commit more than the larger one did.
        replication.bcast_append(r)
    else:
        # Probe new members at once. The other members are sent nothing new.
        for id_ in tracker.progress:
            if id_ != r.id:
                replication.maybe_send_append(r, id_, send_if_empty=False)
    if r.lead_transferee and r.lead_transferee not in tracker.config.all_voters():
        r.lead_transferee = NONE
    return conf_state
