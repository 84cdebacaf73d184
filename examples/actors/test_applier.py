"""The applier executes committed requests against the database."""


def test_a_key_stays_attached_to_its_lease_across_a_crash(isolated_actor):
    applier = isolated_actor("applier", virtual_time=True)
    applier.store.grant(7, ttl=60)
    applier.store.put("lock", "mine", lease=7)

    applier.kill()
    applier.start()
    assert applier.store.get("lock") == b"mine"

    applier.store.revoke(7)
    assert applier.store.get("lock") is None
