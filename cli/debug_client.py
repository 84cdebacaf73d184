"""Reads the debug routes of a cluster over HTTP, with etcdctl's endpoints, TLS and credentials."""

from __future__ import annotations

import argparse
import json
import os
import socket
from base64 import b64encode
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Any, Final

from trouped.base.page_address import PATH
from trouped.cli.arguments import CONNECTION_FLAGS
from trouped.cli.etcdctl.command_line import Command, parse
from trouped.cli.etcdctl.config import ClientConfig, Endpoint, client_config
from trouped.cli.etcdctl.errors import CommandError
from trouped.observe.member_view import ObserveError
from trouped.proxy.options import OptionError

RESPONSE_BYTES_MAX: Final = 32 << 20
_HINTS: Final[dict[int, str]] = {
    HTTPStatus.UNAUTHORIZED: "pass --user with the name of a user that has the root role",
    HTTPStatus.NOT_FOUND: "this needs the client URL of a member that runs trouped 0.3 or later",
}


class DebugClient:
    """Sends each request to the first endpoint that answers it, starting with the last that did."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        """Take the settings from the flags, or from etcdctl's variables. Raises ObserveError."""
        self._config = config = _config(arguments)
        self._endpoints = list(config.endpoints)
        self._headers: dict[str, str] = {}
        if config.tls is not None:
            config.tls.set_alpn_protocols(["http/1.1"])
        if config.token:
            self._headers["Authorization"] = f"Bearer {config.token}"
        elif config.user:
            login = b64encode(f"{config.user}:{config.password}".encode()).decode()
            self._headers["Authorization"] = f"Basic {login}"

    def get(self, route: str) -> Any:
        """Return the JSON at a route below /debug/actors/. Raises ObserveError."""
        problems = []
        for endpoint in list(self._endpoints):
            try:
                return self._get(endpoint, route)
            except (OSError, HTTPException, ValueError, RecursionError, ObserveError) as error:
                problems.append(f"{endpoint.text}: {getattr(error, 'strerror', None) or error}")
                self._endpoints.append(self._endpoints.pop(0))
        raise ObserveError("; ".join(problems))

    def _get(self, endpoint: Endpoint, route: str) -> Any:
        connection = HTTPConnection(endpoint.authority)
        try:
            connection.sock = self._connect(endpoint)
            headers = {"Host": endpoint.authority, **self._headers}
            connection.request("GET", f"{PATH}/{route}", headers=headers)
            with connection.getresponse() as response:
                body = response.read(RESPONSE_BYTES_MAX)
        finally:
            connection.close()
        if response.status == HTTPStatus.OK:
            return json.loads(body)
        is_json = response.headers.get_content_type() == "application/json"
        reason = json.loads(body).get("error") if is_json else response.reason
        hint = _HINTS.get(response.status)
        raise ObserveError(f"{reason}; {hint}" if hint else str(reason))

    def _connect(self, endpoint: Endpoint) -> socket.socket:
        config = self._config
        if endpoint.port is None:
            plain = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        else:
            plain = socket.create_connection((endpoint.host, endpoint.port), config.dial_seconds)
        try:
            plain.settimeout(config.command_seconds)
            if endpoint.port is None:
                plain.connect(endpoint.host)
            if config.tls is None or not endpoint.is_secure:
                return plain
            name = config.server_name or endpoint.server_name
            return config.tls.wrap_socket(plain, server_hostname=name)
        except (OSError, ValueError):
            plain.close()
            raise


def _config(arguments: argparse.Namespace) -> ClientConfig:
    given = {name: getattr(arguments, name.replace("-", "_")) for name in CONNECTION_FLAGS}
    flags = [f"--{name}={value}" for name, value in given.items() if value is not None]
    command = Command(arguments.command, "", "", lambda _: None, connects=True)
    try:
        return client_config(parse(command, flags, os.environ))
    except (CommandError, OptionError) as error:
        raise ObserveError(str(error)) from None
