"""A pytest plugin for testing etcd clients under faults, or one of trouped's actors in isolation.

docs/reference/pytest.md describes its fixtures, methods and options.
"""


class FaultWarning(UserWarning):
    """The test may prove nothing: for example, a fault hit nothing, or an answer was ignored."""
