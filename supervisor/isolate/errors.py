"""The errors of the test kit for one actor."""


class IsolatedActorError(Exception):
    """The actor did not start, or exited unexpectedly."""


class ExpectationError(AssertionError):
    """The actor did not send the expected message. The text lists what it sent instead."""
