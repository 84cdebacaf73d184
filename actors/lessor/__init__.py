"""The lessor: on the leader, tracks when each lease expires, and revokes expired leases."""
