"""A watcher that resumes where it stopped, and must get each event once and in order."""

from tests.sim.checks.history import pair_of
from tests.sim.client import Client, prefix
from tests.sim.workloads.keys import ALL


class Watcher:
    pause_seconds = 0.5

    def __init__(self, client: Client) -> None:
        self._client, self._cluster, self._history = client, client.cluster, client.cluster.history
        self._next = 0

    async def step(self) -> None:
        cluster, floor = self._cluster, self._cluster.seen_revision
        if not cluster.is_calm and cluster.chance.random() < 0.3:
            self._next = cluster.chance.choice((0, floor + 3, max(1, floor - 20)))
        options = {"start_revision": self._next, "prev_kv": True, "progress_notify": True}
        async with self._client.stream("Watch/Watch", create_request=prefix(ALL) | options) as get:
            created = await get()
            if created.canceled:
                self._client.log_out()
                self._client.disconnect()
                return
            if not self._next:
                assert created.header.revision >= floor, "a new watch begins in the past"
                self._next = created.header.revision + 1
            while not (cluster.is_calm and self._is_current()) and self._take(await get()):
                pass

    async def finish(self) -> None:
        while not self._is_current():
            await self.step()

    def _is_current(self) -> bool:
        return not self._history.events(ALL, self._next, self._history.machine.revision)

    def _take(self, response) -> bool:
        history = self._history
        if response.events:
            self._cluster.copies.answered(self._client.member, self._cluster.scheduler.now)
        if response.compact_revision:
            assert self._next < response.compact_revision <= history.machine.compact_revision
            self._next = response.compact_revision
        if response.canceled:
            return False
        found = [pair_of(event.kv) for event in response.events]
        last = found[-1].mod_revision if found else response.header.revision
        assert found == history.events(ALL, self._next, last), f"from {self._next}: {found}"
        for event in response.events:
            before = event.kv.mod_revision - 1
            previous = [pair_of(event.prev_kv)] if event.HasField("prev_kv") else []
            if previous or before >= history.machine.compact_revision:
                assert previous == history.pairs(event.kv.key, before)
        self._next = max(self._next, last + 1)
        return True
