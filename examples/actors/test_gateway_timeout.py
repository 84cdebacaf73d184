"""A gateway fails a client's call if Raft commits nothing."""

import pytest

from trouped.etcdpb.rpc_pb2 import PutRequest
from trouped.supervisor.isolate.errors import RequestError


def test_a_put_times_out(isolated_actor):
    gateway = isolated_actor("gateway-0", virtual_time=True)
    gateway.lead()

    with pytest.raises(RequestError, match="etcdserver: request timed out"):
        gateway.call(PutRequest(key=b"colour", value=b"blue"))
    gateway.expect_request("put", key="colour")
