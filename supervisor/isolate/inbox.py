"""Holds the messages that an isolated actor has sent, until the test expects them."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from trouped.actors.json_form import CLASSES, requests_in, to_json
from trouped.actors.messages import Propose
from trouped.actors.runtime.stub_actors import Heard
from trouped.actors.wire import kind
from trouped.supervisor.isolate.errors import ExpectationError
from trouped.supervisor.isolate.patterns import MessagePattern, RequestPattern
from trouped.supervisor.isolate.suspicions import Suspicions

SHOWN_MAX: Final = 20
SHOWN_CHARACTERS: Final = 300
Turns = Callable[[float], Iterator[None]]
"""Runs the actor for some seconds, and yields at first and whenever it may have sent a message."""
Request = dict[str, Any]


class Inbox:
    """The unconsumed messages of the actor `sender`, oldest first.

    Messages to different receivers have no known order if they arrive within `skew_seconds`.
    """

    def __init__(
        self, sender: str, turns: Turns, suspicions: Suspicions, skew_seconds: float = 0.0
    ) -> None:
        self._sender = sender
        self._turns = turns
        self._suspicions = suspicions
        self._skew_seconds = skew_seconds
        self.heard: list[Heard] = []
        self._drained: list[Heard] = []  # proposals whose requests can still be expected
        # These are by the identity of a message, and hold it so that the identity is not reused.
        self._requests: dict[int, tuple[Heard, list[Request]]] = {}  # those not yet expected
        self._begun: dict[int, Heard] = {}  # the proposals of which a request was expected
        self._skipped: dict[int, tuple[Heard, str]] = {}  # with the expectation that skipped it

    def expect(self, pattern: MessagePattern, to: str | None, seconds: float) -> Any:
        """Like `take`, but a match from before an earlier expectation's match is suspicious."""
        found = self._await(pattern, to, seconds)
        self._check_order(found, str(pattern))
        self._remove(found)
        return found.message

    def take(self, pattern: MessagePattern, to: str | None, seconds: float) -> Any:
        """Wait for a matching message, and consume it. Raises ExpectationError."""
        found = self._await(pattern, to, seconds)
        self._remove(found)
        return found.message

    def expect_no(self, pattern: MessagePattern, to: str | None, seconds: float) -> None:
        """Raise ExpectationError if a matching message is here, or arrives in time."""
        if found := next(self._matches(pattern, to, seconds), None):
            self._remove(found)
            name = type(found.message).__name__
            raise ExpectationError(f"{self._sender} has sent {name}: {_shown(found.message)}")

    def expect_request(self, request_kind: str, fields: Mapping[str, Any], seconds: float) -> Any:
        """Wait for a matching request, and consume it. Raises ExpectationError.

        Its proposal is consumed with the last request of the batch.
        """
        found = self._find_request(RequestPattern(request_kind, fields), seconds)
        if found is None:
            others = [request for _, request in self._pending_requests()]
            raise ExpectationError(
                f"{request_kind} {fields}: not proposed in {seconds:g} s\n"
                f"other requests: {json.dumps(others[-SHOWN_MAX:])}"
            )
        proposal, request = found
        self._check_order(proposal, f"{request_kind} {fields}")
        self._begun[id(proposal)] = proposal
        _, rest = self._requests[id(proposal)]
        rest.remove(request)
        if not rest:
            self._remove(proposal)
        return request[request_kind]

    def expect_no_request(
        self, request_kind: str, fields: Mapping[str, Any], seconds: float
    ) -> None:
        """Raise ExpectationError if a matching request is here, or is proposed in time."""
        if found := self._find_request(RequestPattern(request_kind, fields), seconds):
            shown = json.dumps(found[1])[:SHOWN_CHARACTERS]
            raise ExpectationError(f"{self._sender} has proposed {shown}")

    def drain(self) -> list[Heard]:
        """Consume all messages, but not the requests that `expect_request` has passed over."""
        heard, self.heard = self.heard, []
        self._drained += [one for one in heard if id(one) in self._requests]
        return heard

    def _await(self, pattern: MessagePattern, to: str | None, seconds: float) -> Heard:
        for one in self._matches(pattern, to, seconds):
            if id(one) not in self._begun:
                return one
        lines = [f"{pattern} to {to or 'any actor'}: not in {seconds:g} s"]
        lines.append("it has sent:" if self.heard else "it has sent nothing else")
        lines += [f"  to {one.to}: {_shown(one.message)}" for one in self.heard[-SHOWN_MAX:]]
        raise ExpectationError("\n".join(lines))

    def _matches(self, pattern: MessagePattern, to: str | None, seconds: float) -> Iterator[Heard]:
        scanned = 0
        for _ in self._turns(seconds):
            for one in self.heard[scanned:]:
                if to in (None, one.to, kind(one.to)) and pattern.matches(one.message):
                    yield one
            scanned = len(self.heard)

    def _find_request(
        self, pattern: RequestPattern, seconds: float
    ) -> tuple[Heard, Request] | None:
        for _ in self._turns(seconds):
            for proposal, request in self._pending_requests():
                if pattern.matches(request):
                    return proposal, request
        return None

    def _pending_requests(self) -> Iterator[tuple[Heard, Request]]:
        for one in (*self._drained, *self.heard):
            if type(one.message) is Propose:
                if id(one) not in self._requests:
                    self._requests[id(one)] = one, requests_in(one.message.batch)
                yield from ((one, request) for request in self._requests[id(one)][1])

    def _remove(self, found: Heard) -> None:
        self.heard[:] = [one for one in self.heard if one is not found]

    def _check_order(self, found: Heard, expectation: str) -> None:
        if id(found) in self._skipped:
            self._suspicions.found.append(
                f"{expectation} matched a message that {self._sender} had sent before the match "
                f"of {self._skipped[id(found)][1]}; expect them in order, or call heard.clear()"
            )
        for one in self.heard:
            if one is found:
                break
            if one.to == found.to or one.at < found.at - self._skew_seconds:
                self._skipped[id(one)] = one, expectation


def _shown(message: object) -> str:
    text = json.dumps(to_json(message)) if type(message) in CLASSES.values() else repr(message)
    return text[:SHOWN_CHARACTERS]
