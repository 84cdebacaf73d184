"""A pytest plugin for injecting faults into trouped, or testing one of its actors in isolation.

Fixtures: `isolated_actor`, `member`, `member_client`, `cluster` (see pytest_trouped.plugin).
"""
