"""The errors of the test kit for one actor."""

from collections.abc import Collection

from trouped.kv.errors import Code


class IsolatedActorError(Exception):
    """The actor did not start, or exited unexpectedly."""


class ExpectationError(AssertionError):
    """The actor did not send the expected message. The text lists what it sent instead."""


class RequestError(ExpectationError):
    """A request has failed with etcd's error `text`, and a gRPC `code` such as "NOT_FOUND"."""

    def __init__(self, code: Code, text: str) -> None:
        super().__init__(f"the request has failed: {text}")
        self.code, self.text = code.name, text


class UsageError(ValueError):
    """The test asks for something that can never happen. The text says what can."""


def check_among(given: object, known: Collection[object], problem: str) -> None:
    """Raise UsageError unless `given` is one of the known names or classes."""
    if given not in known:
        names = ", ".join(dict.fromkeys(getattr(one, "__name__", str(one)) for one in known))
        shown = given.__name__ if isinstance(given, type) else repr(given)
        raise UsageError(
            f"{problem} {shown}; " + (f"choose from {names}" if names else "none fits")
        )
