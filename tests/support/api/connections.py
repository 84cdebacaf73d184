"""Servers and connections whose other connections lead nowhere, for tests of one of them."""

from __future__ import annotations

from math import inf
from typing import Any

from trouped.net.backlog import Backlog
from trouped.net.grpc.connection import GrpcConnection
from trouped.net.http.header_sanitizer import SanitizerState
from trouped.net.http.http1 import Http1Connection
from trouped.net.http.upload_budget import UploadBudget
from trouped.net.server import ClientServer


def unlimited_budget() -> UploadBudget:
    return UploadBudget(inf, lambda: False, lambda: 0.0, lambda *_: None)


def unlimited_backlog() -> Backlog:
    return Backlog(lambda: None)


def make_server(loop: Any, *arguments: Any, **connections: Any) -> ClientServer:
    idle: dict[str, Any] = {
        "on_rejected": lambda peer, why: None,
        "on_refused": lambda peer, refusal: None,
        "on_activity": lambda: None,
        "in_turn": loop.call_soon,
        "may_accept": lambda count: True,
        "intercept": None,
        "identify": None,
        "holds": False,
        "upload_budget": unlimited_budget(),
        "backlog": unlimited_backlog(),
    }
    return ClientServer(loop, *arguments, **idle | connections)


def make_grpc(*arguments: Any, **connections: Any) -> GrpcConnection:
    idle: dict[str, Any] = {
        **dict.fromkeys(("on_dirty", "intercept", "identify", "http_routes", "date", "holder")),
        "peer": "",
        "on_refused": lambda peer, refusal: None,
        "sanitizer_state": SanitizerState(),
        "certificate_name": "",
        "upload_budget": unlimited_budget(),
        "backlog": unlimited_backlog(),
    }
    return GrpcConnection(*arguments, **idle | connections)


def make_http1(*arguments: Any, **connections: Any) -> Http1Connection:
    idle: dict[str, Any] = {
        "peer": "",
        "on_dirty": None,
        "date": None,
        "peer_common_name": "",
        "upload_budget": unlimited_budget(),
    }
    return Http1Connection(*arguments, **idle | connections)
