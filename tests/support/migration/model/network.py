"""An event loop with a virtual clock, and addresses whose servers an operator can replace."""

import asyncio
import random
import selectors
from math import inf

from trouped.kv.errors import Code, EtcdError
from trouped.net.client.client import Client
from trouped.net.client.config import ClientConfig, Endpoint


class VirtualLoop(asyncio.SelectorEventLoop):
    """A loop that moves its clock instead of sleeping, and runs no threads."""

    def __init__(self):
        self.now = 0.0
        selector = selectors.SelectSelector()
        selector.select = self._skip
        super().__init__(selector)

    def _skip(self, seconds):
        assert seconds is not None, "nothing is left to wake a task"
        self.now += max(seconds, 1e-6)
        return []

    def time(self):
        return self.now

    def run_in_executor(self, executor, function, *arguments):
        future = self.create_future()
        future.set_result(function(*arguments))
        return future


class Address:
    """One --follow address. `server` is None while nothing listens there.

    A "balancer" refuses new connections to a server with an alarm. A "proxy" keeps its connections
    while its server changes, and holds calls while it has none.
    """

    def __init__(self, server, kind="direct"):
        self.server, self.kind = server, kind
        self.hangs_until = 0.0
        self.stalls_until = 0.0
        """Until then it answers nothing but health checks."""
        self.connections = []

    def cut(self):
        for connection in list(self.connections):
            connection.close()

    def watches(self):
        return [call for one in self.connections for call in one.calls if "Watch" in call.path]

    def lose_watches(self):
        """Let the open watches fall silent, as etcd's proxy does if it cannot resume them."""
        for call in self.watches():
            call.task.cancel()

    def lead_to(self, server):
        self.server = server
        if self.kind != "proxy":
            self.cut()


def client_of(addresses, on_response=lambda call, response: None):
    """Return the real client with failover, on the modelled network."""

    async def open_connection(endpoint):
        address = addresses[int(endpoint.address)]
        await asyncio.sleep(0.001)
        server = address.server
        is_unhealthy = address.kind == "balancer" and server is not None and server.alarms
        if (server is None and address.kind != "proxy") or is_unhealthy:
            raise OSError("connection refused")
        return Connection(address, on_response)

    endpoints = tuple(Endpoint(str(number), is_secure=False) for number in range(len(addresses)))
    client = Client(ClientConfig(endpoints, in_server=True, keepalive_seconds=0))
    client.upstream.dialer.open = open_connection
    return client


class Connection:
    """Stands in for a GrpcClientConnection."""

    def __init__(self, address, on_response):
        self.address, self.on_response, self.calls = address, on_response, []
        self.lost, self.calls_begun = False, 0
        address.connections.append(self)

    @property
    def has_calls(self):
        return bool(self.calls)

    async def greeted(self):
        pass

    def call(self, path, receiver, headers=()):
        self.calls_begun += 1
        self.calls.append(Call(self, path.decode(), receiver))
        return self.calls[-1]

    def close(self):
        if not self.lost:
            self.lost = True
            self.address.connections.remove(self)
        for call in list(self.calls):
            call.end(Code.UNAVAILABLE, "connection lost")


class Call:
    """Stands in for a ClientCall, and carries it out."""

    def __init__(self, connection, path, receiver):
        self._connection, self.path, self._receiver = connection, path, receiver
        self.task, self._addressee = None, connection.address.server
        self.reading, self._message_bytes_max, self.received_bytes = True, inf, 0

    def send(self, request, *, last):
        self.task = asyncio.create_task(self._run(request))

    def limit_messages(self, bytes_max):
        self._message_bytes_max = bytes_max

    def cancel(self):
        if self in self._connection.calls:
            self._connection.calls.remove(self)
            self.task.cancel()

    def end(self, code, text):
        if self in self._connection.calls:
            self.cancel()
            self._receiver.on_end(code, text)

    async def _travel(self):
        address, now = self._connection.address, asyncio.get_running_loop().time
        await asyncio.sleep(random.uniform(0.0005, 0.003))
        while now() < address.stalls_until and "Health" not in self.path:
            await asyncio.sleep(0.05)
        while now() < address.hangs_until or (address.server is None and not self._connection.lost):
            await asyncio.sleep(0.05)

    async def _run(self, request):
        await self._travel()
        if self._connection.lost:
            self.end(Code.UNAVAILABLE, "connection lost")
            return
        address = self._connection.address
        method = self.path.removeprefix("/etcdserverpb.")
        if address.server is self._addressee:  # no client can recall what a proxy has held
            address.server.received.append(method)
        try:
            async for response in address.server.serve(method, request, address):
                await self._travel()
                while not self.reading:
                    await asyncio.sleep(0.005)
                if response.ByteSize() > self._message_bytes_max:
                    self.end(Code.RESOURCE_EXHAUSTED, "received message larger than max")
                    return
                self._connection.on_response(self, response)
                self.received_bytes += response.ByteSize()
                self._receiver.on_message(response.SerializeToString())
        except EtcdError as error:
            self.end(error.status.code, error.status.text)
        else:
            self.end(Code.OK, "")
