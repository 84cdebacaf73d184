"""`troupectl tree`: who is supervised, how he fares, what his restarts have cost.

Root is asked for what only it knows (restarts used of those allowed, the last exit in words); when
it does not answer, the rest is shown from the board.
"""

from __future__ import annotations

from typing import Any

from trouped.observe.member_view import MemberView, exit_words
from trouped.transport.local.control import ControlClient, ControlTimeoutError
from trouped.transport.shm.table import Cell, State

TIMEOUT_SECONDS = 1.0


def ask_root(view: MemberView, cmd: str) -> dict[str, Any] | None:
    """Return root's answer; None if it does not answer within TIMEOUT_SECONDS."""
    client = ControlClient(view.run_dir / "root.ctl")
    try:
        return client.ask(cmd, TIMEOUT_SECONDS)
    except ControlTimeoutError:
        return None
    finally:
        client.close()


def tree(view: MemberView) -> dict[str, Any]:
    """Return the supervision tree as data."""
    told = ask_root(view, "tree")
    by_root = {child["name"]: child for child in told["children"]} if told else {}
    specs = {spec["name"]: spec for spec in view.info["children"]}
    children = []
    for name in view.actors():
        sample, spec = view.sample(name), specs.get(name, {})
        root_says = by_root.get(name, {})
        last_exit = exit_words(sample.last_exit) if sample.restarts else ""
        children.append(
            {
                "name": name,
                "state": sample.state,
                "pid": sample.pid,
                "incarnation": sample.incarnation,
                "strategy": spec.get("restart", "permanent"),
                "restarts": sample.restarts,
                "used": root_says.get("used"),
                "allowed": spec.get("allowed"),
                "unlimited": root_says.get("unlimited"),
                "period": spec.get("period"),
                "next_backoff": root_says.get("next_backoff"),
                "last_exit": root_says.get("last_exit", last_exit),
                "reason": spec.get("reason", ""),
            }
        )
    state = State(view.shm.get("root", Cell.STATE)).name.lower()
    return {
        "member": view.info["name"],
        "data_dir": view.info["data_dir"],
        "run_dir": str(view.run_dir),
        "pid": view.info["pid"],
        "state": state if told else "silent",
        "zygote": told["zygote"] if told else None,
        "children": children,
    }
