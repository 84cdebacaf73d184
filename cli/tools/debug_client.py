"""Requests a member's debug routes over HTTP, with etcdctl's endpoints and credentials."""

from __future__ import annotations

import json
import socket
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Final

from trouped.base.page_address import PATH
from trouped.cli.etcdctl.config import ClientConfig, Endpoint
from trouped.cli.etcdctl.errors import CommandError

BODY_BYTES_MAX: Final = 16 << 20


class UnreachableError(CommandError):
    """No connection to the endpoint could be opened, so another endpoint may be tried."""


@contextmanager
def opened(config: ClientConfig, endpoint: Endpoint, route: str) -> Iterator[HTTPResponse]:
    """GET a route below /debug/actors, and yield the successful response. Raises CommandError.

    The command timeout limits each wait for data, not the whole response. In the `with` block, a
    failure to read or parse the response also becomes a CommandError.
    """
    headers = {"Host": endpoint.authority}
    if config.token:
        headers["Authorization"] = config.token
    elif config.user:
        login = b64encode(f"{config.user}:{config.password}".encode()).decode()
        headers["Authorization"] = f"Basic {login}"
    with closing(HTTPConnection("localhost")) as link:
        try:
            link.sock = _connect(config, endpoint)
        except OSError as error:
            raise UnreachableError(f"{endpoint.text}: {error.strerror or error}") from None
        try:
            link.request("GET", f"{PATH}/{route}", headers=headers)
            with link.getresponse() as response:
                if response.status != 200:
                    raise CommandError(f"{endpoint.text}: {_refusal(response)}")
                yield response
        except (OSError, HTTPException, ValueError) as error:
            raise CommandError(f"{endpoint.text}: no valid HTTP response: {error!r}") from None


def _connect(config: ClientConfig, endpoint: Endpoint) -> socket.socket:
    seconds = config.dial_seconds if config.dial_seconds > 0 else None
    if endpoint.port is None:
        link = socket.socket(socket.AF_UNIX)
    else:
        link = socket.create_connection((endpoint.host, endpoint.port), seconds)
    try:
        if endpoint.port is None:
            link.settimeout(seconds)
            link.connect(endpoint.host)
        if endpoint.is_secure:
            assert config.tls is not None
            config.tls.set_alpn_protocols(["http/1.1"])
            name = config.server_name or endpoint.server_name
            link = config.tls.wrap_socket(link, server_hostname=name)
        link.settimeout(config.command_seconds if config.command_seconds > 0 else None)
    except OSError:
        link.close()
        raise
    return link


def _refusal(response: HTTPResponse) -> str:
    if response.getheader("Content-Type") == "application/json":
        body = json.loads(response.read(BODY_BYTES_MAX))
        if isinstance(body, dict) and "error" in body:
            return f"{body['error']}{'; see --user' if response.status == 401 else ''}"
    if response.status == 404:
        return "this command needs the client URL of a member that runs trouped 0.3 or later"
    return f"HTTP status {response.status}"
