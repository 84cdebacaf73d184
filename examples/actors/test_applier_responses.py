"""The applier answers each request with etcd's response or error."""

import pytest

from trouped.supervisor.isolate.errors import RequestError


def test_a_put_needs_its_lease(isolated_actor):
    applier = isolated_actor("applier", virtual_time=True)
    with pytest.raises(RequestError, match="etcdserver: requested lease not found"):
        applier.store.put("lock", "mine", lease=7)

    assert applier.store.grant(7, ttl=60).TTL == 60
    assert applier.store.put("lock", "mine", lease=7).header.revision == 2
