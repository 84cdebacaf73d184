"""`troupectl peek ACTOR`: an actor's current message and mailbox, even while it is stuck.

Shared memory gives the current message and the number of queued messages per sender. The senders'
flight recorders describe the queued messages. If the actor responds on its control socket, the
output also lists the messages that the actor has already read from its mailbox socket but not yet
handled.
"""

from __future__ import annotations

import time
from contextlib import ExitStack, closing, suppress
from dataclasses import asdict
from typing import Any, Final

from trouped.observe.member_view import MemberView, can_answer
from trouped.transport.local.control import ControlClient, ControlTimeoutError
from trouped.transport.shm.table import Cell

TIMEOUT_SECONDS = 1.0
WAITING_SHOWN: Final = 50
_HISTOGRAMS: Final = ("wait", "work", "flush")


def peek(view: MemberView, name: str) -> dict[str, Any]:
    """Return an actor's state and counters, its queued messages, and its own statistics.

    `waiting` is the number of queued messages per sender. `messages` lists up to WAITING_SHOWN of
    them, oldest first. `queued` and `stats` come from the actor itself, and are None if it does not
    respond.
    """
    sample = asdict(view.sample(name, memory=True))
    edges = (view.edge(sender, name) for sender in view.shm.names)
    queued = ask_actor(view, name, "peek")
    return {
        "actor": {key: value for key, value in sample.items() if key not in _HISTOGRAMS},
        "waiting": {edge.sender: edge.depth for edge in edges if edge.depth},
        "messages": [asdict(waiting) for waiting in view.waiting(name)[:WAITING_SHOWN]],
        "queued": queued,
        "stats": ask_actor(view, name, "stats") if queued is not None else None,
    }


def ask_actor(
    view: MemberView, name: str, cmd: str, within: float | None = None, **arguments: Any
) -> dict[str, Any] | None:
    """Send a command to an actor's control socket; return the response, or None on timeout.

    If `within` is given, wait up to that many seconds, even if the actor's process stops meanwhile.
    Otherwise wait up to TIMEOUT_SECONDS, but give up as soon as the process stops, exits or is
    replaced.
    """
    pid = view.shm.get(name, Cell.PID)

    def may_answer() -> bool:
        return within is not None or (view.shm.get(name, Cell.PID) == pid and can_answer(pid))

    if not may_answer():
        return None
    client = ControlClient(view.run_dir / f"{name}.ctl")
    try:
        seconds = view.answer_seconds or within or TIMEOUT_SECONDS
        return client.ask(cmd, seconds, may_answer=may_answer, **arguments)
    except ControlTimeoutError:
        return None
    finally:
        client.close()


def ask_all(view: MemberView, commands: dict[str, str], seconds: float) -> dict[str, Any]:
    """Send each actor its control command, and return the answers that arrive in time."""
    answers = {}
    with ExitStack() as stack:
        clients = {
            name: stack.enter_context(closing(ControlClient(view.run_dir / f"{name}.ctl")))
            for name in commands
            if name in view.shm.names and can_answer(view.shm.get(name, Cell.PID))
        }
        for name, client in clients.items():
            client.tell(commands[name])
        until = time.monotonic() + (view.answer_seconds or seconds)
        for name, client in clients.items():
            with suppress(ControlTimeoutError):
                answers[name] = client.receive(commands[name], until - time.monotonic())
    # A refusal has only an `error`, whereas the archiver's report has other fields too.
    return {name: one for name, one in answers.items() if list(one) != ["error"]}
