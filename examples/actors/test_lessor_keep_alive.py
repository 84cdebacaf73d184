"""A keep-alive postpones an expiry, and only the leader's lessor expires leases."""

from trouped.actors.messages import Propose


def test_a_renewed_lease_outlives_its_ttl_and_the_leadership(isolated_actor):
    lessor = isolated_actor("lessor", virtual_time=True)
    lessor.lead()
    lessor.store.grant(7, ttl=60)
    lessor.advance(50)
    assert lessor.keep_alive(7) == 60
    lessor.expect_no(Propose, within=59)

    lessor.step_down()
    lessor.expect_no(Propose, within=300)
