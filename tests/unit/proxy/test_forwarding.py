"""The proxy sends a modest client's request again if the member refuses it for lack of room."""

import asyncio
import time

import pytest

from tests.support.api.backend import Caller
from trouped.kv.errors import REQUEST_TOO_MANY_REQUESTS, TIMEOUT
from trouped.net.memory.account import FEW_REQUESTS_BYTES
from trouped.proxy.grpc import forwarding

FULL = REQUEST_TOO_MANY_REQUESTS


class Member:
    """An Upstream and its connection, which fail calls with `errors`, and then answer them."""

    def __init__(self, errors):
        self.errors, self.requests = list(errors), []

    def connected(self, ready):
        ready(self)

    def call(self, path, receiver, headers):
        self.receiver = receiver
        return self

    def send(self, message, *, last):
        self.requests.append(message)
        asyncio.get_running_loop().call_soon(self.answer)

    def answer(self):
        if self.errors:
            error = self.errors.pop(0)
            self.receiver.on_end(error.code, error.text)
        else:
            self.receiver.on_message(b"response")
            self.receiver.on_end(0, "")


def forward(errors, *, held=FEW_REQUESTS_BYTES, seconds=None, is_stream=False):
    """Return the requests that the member has received, and what the client has."""
    member, call = Member(errors), Caller()
    call.path, call.deadline = b"/path", seconds and time.monotonic() + seconds
    assert call.charge.add(held)

    async def until_over():
        is_over = asyncio.Event()
        forwarded = forwarding.Forwarded(member, call, b"request", None, is_stream=is_stream)
        forwarded.over = is_over.set
        forwarded.start()
        await asyncio.wait_for(is_over.wait(), 60)

    asyncio.run(until_over())
    return member.requests, call.outcomes


@pytest.mark.parametrize(
    ("errors", "sent", "outcome"),
    [
        ([FULL, FULL], 3, b"response"),
        ([FULL] * 3, 3, (FULL.code, FULL.text)),
        ([FULL, TIMEOUT], 2, (TIMEOUT.code, TIMEOUT.text)),
    ],
    ids=["served", "given up", "may have been applied"],
)
def test_only_a_refusal_is_repeated_and_not_forever(monkeypatch, errors, sent, outcome):
    monkeypatch.setattr(forwarding, "RETRY_SECONDS", (0, 0))

    assert forward(errors) == ([b"request"] * sent, [outcome])


@pytest.mark.parametrize(
    "options", [{"held": FEW_REQUESTS_BYTES + 1}, {"seconds": 30}, {"is_stream": True}], ids=str
)
def test_other_calls_get_the_refusal_at_once(monkeypatch, options):
    monkeypatch.setattr(forwarding, "RETRY_SECONDS", (30,))

    assert forward([FULL], **options) == ([b"request"], [(FULL.code, FULL.text)])
