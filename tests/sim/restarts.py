"""A simulated member whose start depends on its flags, and whose data directory can be copied.

With --force-new-cluster, the real survey (policy/join/survey.py) decides, and the real code
rewrites the Raft log. This module stands in for their I/O and for the marker files.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

import msgpack

from tests.sim.database import Database
from tests.sim.disk import SimFiles
from tests.sim.member import LOG, Member
from tests.sim.process import Process
from tests.sim.replacement import ELECTION_SECONDS, ROUND_SECONDS, Host
from tests.support.kv.memory import _Data
from trouped.actors.raft_node.force_new_cluster import AppliedMembership, StoppedMember
from trouped.base.records import replaced
from trouped.policy.join.recognition import token_digest
from trouped.policy.join.survey import Survey
from trouped.policy.origin.identity import Origin, forked
from trouped.storage.fs.failures import LostDataError
from trouped.storage.wal.log import Wal

if TYPE_CHECKING:
    from tests.sim.mistakes import Operated


@dataclass
class Volume:
    """A copy of a data directory, as a volume snapshot of a running member would be."""

    files: SimFiles
    databases: dict[str, _Data]
    current: str
    origin: Origin


class Copyable(Member):
    """A member whose data directory can be copied."""

    def copy_volume(self) -> Volume:
        """Return a copy of the data directory."""
        database = self.database
        databases = database.files | {database.current: database.store.committed}
        return Volume(_copied(self.files, self), databases, database.current, self.origin)

    def mount(self, volume: Volume) -> None:
        """Replace the data directory of this member, which is down, with a copy of `volume`."""
        self.files = _copied(volume.files, self)
        self.origin = volume.origin
        before, self.database = self.database, Database(self.world)
        self.database.on_rows, self.database.on_commit = before.on_rows, before.on_commit
        self.database.files = dict(volume.databases)
        self.database.set_current(volume.current)


class Supervised(Copyable):
    """A member with the supervisor's startup."""

    cluster: Operated

    def __init__(self, cluster: Operated, id_: int) -> None:
        super().__init__(cluster, id_)
        self.force_was_set = cluster.has_force_flag
        self.is_rolled_back = False
        """Whether the member has found that out, and so refuses to start."""

    def start_all(self) -> None:
        """Start whatever does not run. If the whole member was down, look at the flags first."""
        host = next((one for one in self.cluster.hosts.values() if one.member is self), None)
        if self.is_rolled_back or (host and host.survey):
            return
        if self.power or host is None or not self.cluster.has_force_flag:
            self._start_actors()
        else:
            self._begin_survey(host)

    def _start_actors(self) -> None:
        if not (self.power or self.is_wiped):
            self.force_was_set = self.cluster.has_force_flag
        super().start_all()

    def failed(self, process: Process, error: BaseException) -> bool:
        """Also handle the refusal of a data directory that was rolled back."""
        if not isinstance(error, LostDataError) or self.cluster.suspect_member is not self:
            return super().failed(process, error)
        self.world.point("rolled-back member stopped")
        self.is_rolled_back = True
        self.kill(power=False)
        return True

    # --- --force-new-cluster ----------------------------------------------------------------------

    @contextmanager
    def stopped(self) -> Iterator[StoppedMember]:
        """Open the member's files, and sync the Raft log afterwards. No disk fault interferes."""
        self.lose_power_in = self.processes["raft-node"].die_in = -1
        self.files.failing_syncs = 0
        self.files.forget_descriptors()
        state = self.database.store.committed.state
        members = tuple(self.cluster.listed(self).values())
        index = state.progress.applied_index
        with self.processes["raft-node"].running():
            wal, replay = Wal.open(LOG, self.files, segment_bytes=self._segment_bytes)
            replay = replaced(replay, metadata=msgpack.packb((self.id, self.cluster.id)))
            applied = AppliedMembership(index, state.conf_state, members, state.past)
            yield StoppedMember(wal, replay, applied)
            wal.close()

    def _begin_survey(self, host: Host) -> None:
        with self.stopped() as stopped:
            survivor = stopped.survivor(host.name, token_digest(self.cluster.token))
        host.survey = Survey(
            survivor, is_left_on=self.force_was_set, election_seconds=ELECTION_SECONDS, now=host.now
        )
        self._survey_round(host, host.survey)

    def _survey_round(self, host: Host, survey: Survey) -> None:
        if host.survey is not survey:
            return
        verdict = survey.decide(host.now)
        if verdict is None:
            self.cluster.ask(host, survey)
            self.world.after(ROUND_SECONDS, self._survey_round, host, survey)
            return
        self.world.trace(f"{self} has surveyed its peers: {verdict}")
        if verdict.forces:
            self.origin = forked(self.origin, self.world.events)
            with self.stopped() as stopped:
                self.cluster.forced(self, stopped.force_new_cluster())
        else:
            self.world.point("--force-new-cluster had no effect")
        host.survey = None
        self._start_actors()


def _copied(files: SimFiles, owner: Member) -> SimFiles:
    chance = owner.world.chance
    return copy.deepcopy(files, {id(chance): chance, id(files._before): owner._before_change})
