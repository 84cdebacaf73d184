"""A call on a connection that has just been lost fails as unavailable, so that it is retried."""

import asyncio
from operator import methodcaller

import pytest

from trouped.kv.errors import Code
from trouped.net.client.calls import CallError, unary
from trouped.net.grpc.client import GrpcClientConnection


@pytest.fixture
def lost():
    connection = GrpcClientConnection("localhost", scheme="http", message_bytes_max=1000)
    connection.connection_lost(None)
    return connection


def test_a_request_on_a_lost_connection_is_unavailable(lost):
    with pytest.raises(CallError) as raised:
        asyncio.run(unary(lost, "KV/Range", b""))

    assert raised.value.code == Code.UNAVAILABLE


@pytest.mark.parametrize(
    ("action", "codes"),
    [(methodcaller("send", b"", last=True), [Code.UNAVAILABLE]), (methodcaller("cancel"), [])],
)
def test_a_refused_call_can_be_closed_before_it_is_told(lost, action, codes):
    ends = []

    class Receiver:
        def on_end(self, code, _):
            ends.append(code)

    async def main():
        action(lost.call(b"/etcdserverpb.Watch/Watch", Receiver()))
        await asyncio.sleep(0)

    asyncio.run(main())

    assert ends == codes
