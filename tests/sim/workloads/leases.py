"""A client whose leases must last as long as it was promised, and must expire in the end."""

import asyncio
from itertools import count

from tests.sim.client import Client


class Leases:
    def __init__(self, client: Client, ttls=(2, 3), pause_seconds=0.4) -> None:
        self._ttls, self.pause_seconds = ttls, pause_seconds
        self._client, self._cluster, self._history = client, client.cluster, client.cluster.history
        self._elsewhere = Client(client.cluster, f"{client.name} elsewhere")
        self._ids = count(1)
        self._lease = 0
        self._promised_until: dict[int, float] = {}

    async def step(self) -> None:
        steps = (*[self._renew] * 4, self._grant, self._grant, self._inspect, self._revoke)
        await (self._client.chance.choice(steps) if self._lease else self._grant)()

    async def finish(self) -> None:
        revoked_at = self._history.revoked_at
        while self._history.granted - revoked_at.keys():
            await asyncio.sleep(0.2)
        for lease, until in self._promised_until.items():
            assert revoked_at[lease] >= until, f"lease {lease} ended before {until}"

    async def _grant(self) -> None:
        call, lease, began = self._client.call, next(self._ids), self._cluster.scheduler.now
        granted = await call(
            "Lease/LeaseGrant", ID=lease, TTL=self._client.chance.choice(self._ttls)
        )
        self._lease, self._promised_until[lease] = lease, began + granted.TTL
        await call("KV/Put", key=b"leased/%d" % lease, lease=lease)

    async def _renew(self) -> None:
        lease, began = self._lease, self._cluster.scheduler.now
        renewed = await self._client.call("Lease/LeaseKeepAlive", ID=lease)
        if renewed.TTL > 0:
            self._promised_until[lease] = began + renewed.TTL
        else:
            self._check_gone()

    async def _inspect(self) -> None:
        call = self._client.call
        if (
            await call("Lease/LeaseTimeToLive", ID=self._lease, keys=True)
        ).TTL < 0 or self._lease not in [
            one.ID for one in (await call("Lease/LeaseLeases")).leases
        ]:
            self._check_gone()

    async def _revoke(self) -> None:
        lease, self._lease = self._lease, 0
        self._promised_until[lease] = min(self._promised_until[lease], self._cluster.scheduler.now)
        await self._client.call("Lease/LeaseRevoke", ID=lease)
        assert lease in self._history.revoked_at
        renewed = await self._elsewhere.call("Lease/LeaseKeepAlive", ID=lease)
        assert not renewed.TTL, f"lease {lease} is renewed after its revocation"
        left = await self._client.call("Lease/LeaseTimeToLive", ID=lease)
        assert left.TTL == -1, f"lease {lease} has time left after its revocation"

    def _check_gone(self) -> None:
        lease, self._lease = self._lease, 0
        is_over = self._cluster.scheduler.now >= self._promised_until[lease]
        assert is_over, f"lease {lease} is reported as gone before its time"
