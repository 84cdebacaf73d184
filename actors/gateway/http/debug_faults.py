"""Fault injection over HTTP: `POST /debug/actors/faults`, only with --enable-faults.

The body is JSON, such as {"verb": "suspend", "target": "applier", "for": 5}. It may also have the
options of `troupectl fault`: ms, p99_ms, type, ratio, count, bytes, method, prefix and error.

Only the owner of the member's run directory (which holds its sockets and shared memory) may inject
faults. The client proves ownership by sending a secret key from that directory as `Authorization:
Bearer KEY`. `troupectl page` prints a URL that includes the key. Unlike a cookie, this header is
never added by a browser on its own, so another site cannot forge the request. If `Authorization` is
needed for a user's credentials (debug_access.py), the client sends `Fault-Key: KEY` instead.
"""

from __future__ import annotations

import hmac
import json
from pathlib import Path
from typing import Any, Final

from trouped.actors.runtime.faults import REFUSED
from trouped.faults import injector
from trouped.faults.clients import spec
from trouped.faults.verbs import CLIENTS
from trouped.net.http.messages import Request
from trouped.observe.member_view import MemberView, ObserveError

NUMBERS: Final = ("for", "ms", "p99_ms", "ratio", "count", "bytes")
BUTTONS: Final = ("suspend", "resume", "freeze", "kill", "crash", "hang", "slow")
"""The faults for which the web page shows a button on each actor."""
NOT_OWNER: Final = (
    f"only the owner of the run directory may inject faults: send Authorization: Bearer, or "
    f"Fault-Key, with the key in its file {injector.KEY_FILE} (troupectl page prints it)"
)


class FaultRefusedError(Exception):
    """Fault injection is disabled, or this client is not allowed to use it (status 403)."""


class InvalidFaultError(Exception):
    """The body is not a valid fault request (status 400)."""


def check_owner(run_dir: Path, request: Request) -> None:
    """Raise FaultRefusedError unless faults are enabled and the request has the right key."""
    key = injector.key(run_dir)
    if not key:
        raise FaultRefusedError(REFUSED)
    scheme, _, bearer = request.headers.get("authorization", "").partition(" ")
    given = request.headers.get("fault-key", bearer if scheme.lower() == "bearer" else "")
    if not hmac.compare_digest(given.strip().encode(), key.encode()):
        raise FaultRefusedError(NOT_OWNER)


def parse_fault(body: bytes) -> tuple[str, str, dict[str, Any]]:
    """Parse a request body into verb, target and arguments. Raises InvalidFaultError."""
    try:
        fault = json.loads(body)
    except (ValueError, RecursionError):
        raise InvalidFaultError("the body is not valid JSON") from None
    if not isinstance(fault, dict) or fault.get("verb") not in injector.VERBS:
        raise InvalidFaultError(f"verb must be one of {', '.join(injector.VERBS)}")
    target = fault.get("target", "")
    if not isinstance(target, str):
        raise InvalidFaultError("target must be a string")
    if fault["verb"] in CLIENTS:
        options = {name: fault[name] for name in fault.keys() - {"verb", "target"}}
        try:
            spec.parse(fault["verb"], target, options)
        except spec.ClientFaultError as error:
            raise InvalidFaultError(str(error)) from None
        return fault["verb"], target, options
    arguments = {name: fault[name] for name in (*NUMBERS, "type") if name in fault}
    unknown = fault.keys() - {"verb", "target", *NUMBERS, "type"}
    if unknown:
        raise InvalidFaultError(f"unknown: {', '.join(sorted(unknown))}")
    for name, value in arguments.items():
        wanted = str if name == "type" else int | float
        if isinstance(value, bool) or not isinstance(value, wanted):
            raise InvalidFaultError(f"{name} must be a {'string' if name == 'type' else 'number'}")
    return fault["verb"], target, arguments


def inject(view: MemberView, fault: tuple[str, str, dict[str, Any]]) -> dict[str, Any]:
    """Inject a fault and return the target's response. Raises ObserveError."""
    verb, target, arguments = fault
    try:
        return injector.inject(view, verb, target, **arguments)
    except (ValueError, TypeError) as error:
        raise ObserveError(str(error)) from None


def offered(run_dir: Path) -> dict[str, Any]:
    """Return whether faults are enabled, and the verbs that the web page offers."""
    return {"enabled": bool(injector.key(run_dir)), "verbs": list(BUTTONS)}
