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

SHOWN_MAX: Final = 20
SHOWN_CHARACTERS: Final = 300
Turns = Callable[[float], Iterator[None]]
"""Runs the actor for some seconds, and yields at first and whenever it may have sent a message."""


class Inbox:
    """The unconsumed messages of the actor `sender`, oldest first."""

    def __init__(self, sender: str, turns: Turns) -> None:
        self._sender = sender
        self._turns = turns
        self.heard: list[Heard] = []
        # By the identity of a proposal: the proposal, and its requests that are not yet expected.
        self._requests: dict[int, tuple[Heard, list[dict[str, Any]]]] = {}

    def expect(self, pattern: MessagePattern, to: str | None, seconds: float) -> Any:
        """Wait for a matching message, and consume it. Raises ExpectationError."""
        if found := self._take(pattern, to, seconds):
            return found.message
        lines = [f"{pattern} to {to or 'any actor'}: not in {seconds:g} s"]
        lines.append("it has sent:" if self.heard else "it has sent nothing else")
        lines += [f"  to {one.to}: {_shown(one.message)}" for one in self.heard[-SHOWN_MAX:]]
        raise ExpectationError("\n".join(lines))

    def expect_no(self, pattern: MessagePattern, to: str | None, seconds: float) -> None:
        """Raise ExpectationError if a matching message is here, or arrives in time."""
        if found := self._take(pattern, to, seconds):
            name = type(found.message).__name__
            raise ExpectationError(f"{self._sender} has sent {name}: {_shown(found.message)}")

    def expect_request(self, request_kind: str, fields: Mapping[str, Any], seconds: float) -> Any:
        """Wait for a matching request, and consume it and its proposal. Raises ExpectationError."""
        pattern = RequestPattern(request_kind, fields)
        for _ in self._turns(seconds):
            for one in self.heard:
                if type(one.message) is Propose and id(one) not in self._requests:
                    self._requests[id(one)] = one, requests_in(one.message.batch)
            for proposal, requests in self._requests.values():
                if request := next(filter(pattern.matches, requests), None):
                    requests.remove(request)
                    if proposal in self.heard:
                        self.heard.remove(proposal)
                    return request[request_kind]
        others = [request for _, requests in self._requests.values() for request in requests]
        raise ExpectationError(
            f"{request_kind} {fields}: not proposed in {seconds:g} s\n"
            f"other requests: {json.dumps(others[-SHOWN_MAX:])}"
        )

    def _take(self, pattern: MessagePattern, to: str | None, seconds: float) -> Heard | None:
        scanned = 0
        for _ in self._turns(seconds):
            for index, one in enumerate(self.heard[scanned:], scanned):
                if to in (None, one.to, kind(one.to)) and pattern.matches(one.message):
                    return self.heard.pop(index)
            scanned = len(self.heard)
        return None


def _shown(message: object) -> str:
    text = json.dumps(to_json(message)) if type(message) in CLASSES.values() else repr(message)
    return text[:SHOWN_CHARACTERS]
