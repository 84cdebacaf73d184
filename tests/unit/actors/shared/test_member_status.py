"""The member status that a gateway reads from shared memory."""

import os
import signal
import subprocess
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.actors.shm import make_shm
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.member_status import STALL_NS, SharedMemberStatus
from trouped.actors.shared.raft_state import RaftState
from trouped.kv.migration.state import MigrationState
from trouped.transport.shm.table import Cell

NOW = 100 * STALL_NS


def test_auth_state_comes_from_the_database_until_the_applier_has_published_it(
    tmp_path: Path,
) -> None:
    shm, enabled, disabled_later = make_shm(tmp_path), 2 * 5 + 1, 2 * 6
    status = SharedMemberStatus(shm, 0)
    view = SimpleNamespace(auth=enabled, members=list, alarms=list, cluster_version=str)
    view.migration, view.lease_count = MigrationState, int
    assert not status.cluster_version

    status.refresh(SimpleNamespace(sizes=lambda: (0, 0), view=lambda: nullcontext(view)))
    assert status.auth_enabled

    shm.set("applier", ApplierState.auth.cell, disabled_later)
    assert not status.auth_enabled


def test_raft_log_is_stalled_when_one_message_or_sync_takes_long(tmp_path: Path) -> None:
    shm = make_shm(tmp_path)
    status = SharedMemberStatus(shm, 0)
    idle = status.is_log_stalled(NOW)

    # the start of a message that has long finished
    shm.set("raft-node", Cell.SINCE_NS, NOW - 2 * STALL_NS)
    after_a_message = status.is_log_stalled(NOW)
    shm.set("raft-node", Cell.TAG, 250)
    in_a_message = status.is_log_stalled(NOW)
    shm.set("raft-node", Cell.SINCE_NS, NOW - STALL_NS // 2)
    in_a_short_one = status.is_log_stalled(NOW)
    shm.set("raft-node", RaftState.sync_since_ns.cell, NOW - 2 * STALL_NS)
    in_a_sync = status.is_log_stalled(NOW)

    assert (idle, after_a_message, in_a_short_one) == (False, False, False)
    assert (in_a_message, in_a_sync) == (True, True)


@pytest.mark.e2e
def test_a_raft_node_that_is_frozen_during_a_sync_is_not_a_stalled_log(tmp_path: Path) -> None:
    shm = make_shm(tmp_path)
    status = SharedMemberStatus(shm, 0)
    shm.set("raft-node", RaftState.sync_since_ns.cell, NOW - 2 * STALL_NS)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        shm.set("raft-node", Cell.PID, process.pid)
        try:
            while_waiting = status.is_log_stalled(NOW)
            process.send_signal(signal.SIGSTOP)
            os.waitpid(process.pid, os.WUNTRACED)
            while_frozen = status.is_log_stalled(NOW)
        finally:
            process.kill()

    assert (while_waiting, while_frozen) == (True, False)
