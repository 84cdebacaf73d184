"""The lessor: keeps the lease clocks on the leader and revokes expired leases."""
