"""Writes the membership changes of `--manage-members` to the audit log.

No gateway sees these changes, so the transport sends their lines to the supervisor itself. The
lines have the gateways' format (actors/gateway/audit/lines.py). They are rare, so each gets its own
connection, and one that the supervisor does not accept at once is reported as dropped.
"""

from __future__ import annotations

import json
import socket
import time

from trouped.actors.runtime.base import Actor
from trouped.kv.cluster import Kind, Member
from trouped.transport.local.log import timestamp
from trouped.transport.local.run_directory import AUDIT_SOCKET


def audit_change(actor: Actor, kind: Kind, member: Member, refusal: str = "") -> None:
    """Record a change that was applied, or else the `refusal` of it, if --audit-log is set."""
    if not actor.context.config.audit_log:
        return
    fields = {
        "ts": timestamp(time.time()),
        "user": "",
        "address": "",
        "api": "peer",
        "operation": f"Member{kind.title()}",
        "keys": [],
        "result": "denied" if refusal else "ok",
        "revision": None,
        **({"error": refusal} if refusal else {}),
        "member": f"{member.id:x}",
        "member_name": member.name,
    }
    line = json.dumps(fields, separators=(",", ":")) + "\n"
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as connection:
            connection.connect(str(actor.context.run_dir / AUDIT_SOCKET))
            connection.sendall(line.encode())
    except OSError as error:
        actor.log.warning("dropped lines of the audit log", lines=1, error=str(error))
