"""A pytest plugin for testing etcd clients under faults, or one of trouped's actors in isolation.

docs/reference/pytest.md describes its fixtures, methods and options.
"""


class FaultWarning(UserWarning):
    """An injected fault hit nothing, or ran out before the test ended."""
