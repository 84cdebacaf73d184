"""The lessor tracks leases on the leader, and proposes their expiry."""


def test_a_lease_of_an_hour_expires_and_not_a_second_early(isolated_actor):
    lessor = isolated_actor("lessor", virtual_time=True)
    lessor.lead()
    lessor.store.grant(7, ttl=3600)

    lessor.expect_no_request("lease_expire", within=3599.5)
    lessor.expect_request("lease_expire", ID=7, timeout=1)
