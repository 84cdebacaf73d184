"""A pytest plugin for injecting faults into trouped, or testing one of its actors in isolation.

The plugin provides the fixtures `isolated_actor`, `member`, `member_client` and `cluster`, which
are described in pytest_trouped.plugin.
"""
