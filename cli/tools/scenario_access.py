"""Gives a scenario access to members, with the TLS settings and credentials of `troupectl`."""

from __future__ import annotations

import asyncio
import json
from base64 import b64encode
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import replace
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any, Final, TypeVar
from urllib.parse import urlencode

from google.protobuf.message import Message

from trouped.cli.etcdctl.client import STALE_TOKEN, Client, RpcError
from trouped.cli.etcdctl.config import ClientConfig, Endpoint, parse_endpoint
from trouped.cli.etcdctl.dialer import DialError
from trouped.cli.etcdctl.errors import CommandError
from trouped.etcdpb import rpc_pb2 as pb
from trouped.net.tls.certificates import make_client_context
from trouped.scenario.clusters import FaultError, GivenCluster
from trouped.scenario.connection import CallError, unary

M = TypeVar("M", bound=Message)
FAULT_SECONDS: Final = 40.0
RESPONSE_BYTES_MAX: Final = 1 << 20


class MemberConnection:
    """Implements scenario.connection.Connection for one of the endpoints in `config`.

    Any other `address` is a member that the scenario has started, and is reached in plaintext.
    """

    def __init__(self, config: ClientConfig, address: str) -> None:
        known = [endpoint for endpoint in config.endpoints if endpoint.text == address]
        endpoint = known[0] if known else parse_endpoint(address, prefers_tls=False)
        self._client = Client(replace(config, endpoints=(endpoint,)))

    async def open(self) -> None:
        """Connect and log in, unless the connection is open. Raises CallError."""
        try:
            await self._client.connect()
        except (DialError, RpcError) as error:
            raise CallError(str(error)) from None

    async def stream(self, method: str, request: Message, response: type[M]) -> AsyncIterator[M]:
        """Send one request, and yield the responses. Raises CallError."""
        half_close = not isinstance(request, pb.WatchRequest)
        try:
            async for each in self._client.stream(method, request, response, half_close=half_close):
                yield each
        except RpcError as error:
            if error.text in STALE_TOKEN:
                self.close()  # the next call logs in again
            raise CallError(error.text) from None

    def close(self) -> None:
        """Disconnect."""
        self._client.disconnect()


async def given_cluster(
    config: ClientConfig, flags: Mapping[str, Any], keys: Sequence[str] | None
) -> GivenCluster:
    """Find out the members behind the endpoints, and check that each accepts its fault key.

    `keys` is None if the scenario has no faults. Raises CommandError.
    """
    identities = [await _identify(config, endpoint) for endpoint in config.endpoints]
    if len({cluster for cluster, _ in identities}) > 1:
        raise CommandError("the endpoints belong to different clusters")
    members = {name: each for (_, name), each in zip(identities, config.endpoints, strict=True)}
    if len(members) < len(identities):
        raise CommandError("two endpoints lead to the same member; give each member once")
    routes = _FaultRoutes(config, flags, members, keys or ())
    if keys is not None:
        if len(keys) not in (1, len(members)) or not all(k.isascii() and k.isalnum() for k in keys):
            raise CommandError(
                "faults need --fault-key with the first endpoint's key, or with one key for each "
                "endpoint; `troupectl page` prints a member's key"
            )
        for member in members:
            try:
                routes.post(member, {"verb": "list"})
            except FaultError as error:
                raise CommandError(f"{member} accepts no faults: {error}") from None
    return GivenCluster({name: each.text for name, each in members.items()}, routes.post)


async def _identify(config: ClientConfig, endpoint: Endpoint) -> tuple[int, str]:
    """Return the cluster ID and the name of the member at an endpoint. Raises CommandError."""
    connection = MemberConnection(config, endpoint.text)
    try:
        async with asyncio.timeout(config.dial_seconds + config.command_seconds):
            request = pb.MemberListRequest()
            listed = await unary(connection, "Cluster/MemberList", request, pb.MemberListResponse)
    except (CallError, TimeoutError) as error:
        reason = str(error).removeprefix(f"{endpoint.text}: ") or "no response in time"
        raise CommandError(f"cannot use {endpoint.text}: {reason}") from None
    finally:
        connection.close()
    own = listed.header.member_id
    names = [member.name for member in listed.members]
    name = next((member.name for member in listed.members if own == member.ID), "")
    return listed.header.cluster_id, name if name and names.count(name) == 1 else f"{own:x}"


class _FaultRoutes:
    """Posts faults to the members' debug routes. The first relays for those without a key."""

    def __init__(
        self,
        config: ClientConfig,
        flags: Mapping[str, Any],
        members: Mapping[str, Endpoint],
        keys: Sequence[str],
    ) -> None:
        self._config = config
        self._flags = flags
        self._members = members
        self._keys = dict(zip(members, keys, strict=False))

    def post(self, member: str, fault: dict[str, Any]) -> None:
        """Inject a fault into a member. Raises FaultError."""
        path = "/debug/actors/faults"
        if member not in self._keys:
            path += "?" + urlencode({"member": member})
            member = next(iter(self._keys))
        endpoint, key = self._members[member], self._keys[member]
        config, headers = self._config, {"Fault-Key": key, "Content-Type": "application/json"}
        if config.token:
            headers["Authorization"] = config.token
        elif config.user:
            login = b64encode(f"{config.user}:{config.password}".encode()).decode()
            headers["Authorization"] = f"Basic {login}"
        connection = self._connect(endpoint)
        try:
            connection.request("POST", path, json.dumps(fault), headers)
            response = connection.getresponse()
            body = response.read(RESPONSE_BYTES_MAX)
        except (OSError, HTTPException) as error:
            raise FaultError(str(error) or type(error).__name__) from None
        finally:
            connection.close()
        if response.status != HTTPStatus.OK:
            raise FaultError(_reason(response.status, body))

    def _connect(self, endpoint: Endpoint) -> HTTPConnection:
        if endpoint.port is None:
            raise FaultError("faults cannot be sent to a Unix socket")
        if not endpoint.is_secure:
            return HTTPConnection(endpoint.host, endpoint.port, FAULT_SECONDS)
        flags = self._flags
        context = make_client_context(
            "http/1.1",
            authority=flags["cacert"],
            cert=flags["cert"],
            key=flags["key"] or flags["cert"],
            trusting=flags["insecure-skip-tls-verify"],
        )
        return HTTPSConnection(endpoint.host, endpoint.port, timeout=FAULT_SECONDS, context=context)


def _reason(status: int, body: bytes) -> str:
    try:
        return str(json.loads(body)["error"])[:500]
    except (ValueError, KeyError, TypeError):
        return f"HTTP status {status}"
