"""The ways in which a request can reach a member, for tests that must hold for each of them."""
