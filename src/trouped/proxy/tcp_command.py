"""`trouped gateway start`: a TCP proxy in front of a cluster's members, like `etcd gateway`."""

import os
import re
import socket
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import uvloop

from trouped.base.start_error import StartError
from trouped.daemon.limits import raise_descriptor_limit
from trouped.daemon.log_sink import LogSink
from trouped.daemon.sd_notify import READY, notify_init_daemon
from trouped.net.go_syntax import MINUTE, SECOND, quote
from trouped.net.listen import bind_urls
from trouped.net.srv_records import SrvRecord
from trouped.net.urls import Url, split_host_port
from trouped.proxy.endpoints import addresses_of, discover
from trouped.proxy.errors import contain_exceptions
from trouped.proxy.tcp_proxy import TcpProxy

RETRY_WITHOUT_DELAY: Final = 5 * MINUTE
"""The retry delay that is used if --retry-delay is 0."""


class RefusedError(Exception):
    """The listen address or the endpoints are invalid. As in etcd, the message goes to stdout."""


def start(values: dict[str, Any]) -> int:
    """Serve until the process is ended; return the exit code. Raises StartError."""
    sink = LogSink(level="info", log_format="json", outputs=("stderr",))
    sink.log("info", "Running: ", args=sys.argv, caller="gateway")
    if values["trusted-ca-file"]:
        raise StartError(
            "--trusted-ca-file has no effect, because the gateway passes TLS through: remove it, "
            "and set it on the members"
        )
    found = discover(
        sink,
        values["discovery-srv"],
        values["discovery-srv-name"],
        insecure=values["insecure-discovery"],
    )
    try:
        records = [record for _, record in found] or list(map(_record, values["endpoints"]))
        address = _listen_address(values["listen-addr"], records)
    except RefusedError as error:
        print(error)  # noqa: T201 - as etcd does
        return 1
    raise_descriptor_limit()
    listener = bind_urls([Url("http", address, "", "")])[0].socket
    retry = values["retry-delay"]
    log = partial(sink.log, caller="gateway")
    proxy = TcpProxy(records, (retry if retry > 0 else RETRY_WITHOUT_DELAY) / SECOND, log)
    if notified := os.environ.get("NOTIFY_SOCKET"):
        notify_init_daemon(notified, READY, sink)
    addresses = [remote.address for remote in proxy.remotes]
    sink.log("info", "ready to proxy client requests", endpoints=addresses, caller="gateway")
    uvloop.run(_serve(proxy, listener, log))
    return 0


async def _serve(proxy: TcpProxy, listener: socket.socket, log: Callable[..., None]) -> None:
    contain_exceptions(log)
    await proxy.serve(listener)


def _record(endpoint: str) -> SrvRecord:
    """Parse an endpoint, given as `host:port` or as a URL."""
    address = re.sub(r"^[a-zA-Z][a-zA-Z0-9+.-]*://([^/?#]+).*", r"\1", endpoint.strip())
    try:
        host, port = split_host_port(address)
    except ValueError:
        raise RefusedError(f"error parsing endpoint {quote(address)}") from None
    number = re.match(r"[0-9]*", port)
    assert number is not None
    return SrvRecord(host, int(number[0] or "0") % (1 << 16))


def _listen_address(text: str, records: Sequence[SrvRecord]) -> str:
    """Resolve the listen address, and check that no endpoint points back to it."""
    try:
        host, port = split_host_port(text)
    except ValueError:
        raise RefusedError(f"failed to validate listen address: {text}") from None
    own = addresses_of(host)
    if not own:
        raise RefusedError(f"failed to resolve listen host: {host}")
    for record in records:
        theirs = addresses_of(record.target)
        if not theirs:
            raise RefusedError(f"failed to resolve endpoint host: {record.target}")
        shared = next((each for each in theirs if each in own), None)
        if shared is not None and str(record.port) == port:
            raise RefusedError(
                f"SRV or endpoint ({record.target}:{record.port}->{shared}:{record.port}) should "
                f"not resolve to the gateway listen addr ({text})"
            )
    if not records:
        raise RefusedError("no endpoints found")
    return f"[{own[0]}]:{port}" if ":" in own[0] else f"{own[0]}:{port}"
