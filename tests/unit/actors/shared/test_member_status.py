"""What a gateway reads from the board about its member."""

from __future__ import annotations

from pathlib import Path

from tests.support.actors.boards import make_shm
from trouped.actors.shared.member_status import STANDS_NS, SharedMemberStatus
from trouped.actors.shared.raft_state import RaftState
from trouped.transport.shm.table import Cell

NOW = 100 * STANDS_NS


def test_a_log_stands_when_one_message_or_one_sync_has_taken_long(tmp_path: Path) -> None:
    shm = make_shm(tmp_path)
    status = SharedMemberStatus(shm, 0)
    idle = status.log_stands(NOW)

    shm.set("raft-node", Cell.SINCE_NS, NOW - 2 * STANDS_NS)  # of the last message, long over
    after_a_message = status.log_stands(NOW)
    shm.set("raft-node", Cell.TAG, 250)
    in_a_message = status.log_stands(NOW)
    shm.set("raft-node", Cell.SINCE_NS, NOW - STANDS_NS // 2)
    in_a_short_one = status.log_stands(NOW)
    shm.set("raft-node", RaftState.sync_since_ns.cell, NOW - 2 * STANDS_NS)
    in_a_sync = status.log_stands(NOW)

    assert (idle, after_a_message, in_a_short_one) == (False, False, False)
    assert (in_a_message, in_a_sync) == (True, True)
