"""`troupectl fault VERB`: breaks a member that was started with --enable-faults, for a while."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from trouped.observe.fault_names import EDGES, LINKS, PEERS, ROOTS
from trouped.observe.fault_names import VERBS as VERBS
from trouped.observe.fault_names import milliseconds as milliseconds
from trouped.observe.member_view import MemberView, ObserveError
from trouped.observe.peek import ask_actor
from trouped.transport.local.run_directory import KEY_FILE as KEY_FILE

ANSWER_SECONDS: Final = 5.0
DISK: Final = ("fsync-slow", "fsync-fail", "disk-full")


def key(run_dir: Path) -> str:
    """Return what an HTTP client proves by that it may inject faults; empty if nobody may."""
    try:
        return (run_dir / KEY_FILE).read_text().strip()
    except FileNotFoundError:
        return ""


def inject(view: MemberView, verb: str, target: str, **arguments: Any) -> dict[str, Any]:
    """Inject a fault; return what was answered. Raises ObserveError if it was refused.

    `target` is an actor; FROM:TO for an edge (an empty TO means all); a peer for its link.
    """
    known = {key: value for key, value in arguments.items() if value is not None}
    if verb == "heal":
        return _healed(view)
    is_peer = target and ":" not in target and target not in view.shm.names
    if verb in PEERS or (verb in LINKS and is_peer):
        if "ms" in known:
            known["seconds"] = known.pop("ms") / 1000
        return _linked(view, verb, **({"peer": target} if target else {}), **known)
    if verb in EDGES:
        sender, _, receiver = target.partition(":")
        return _asked(view, sender, verb, known | {"to": receiver})
    if verb in DISK:
        return _asked(view, "root", verb, known | ({"actor": target} if target else {}))
    if target not in (*view.shm.names, "zygote"):
        raise _nobody(view, target)
    if verb == "resume":  # of a freeze, then of a suspension or a hang
        _asked(view, "root", verb, known | {"actor": target})
    to = "root" if verb in ROOTS or (verb == "crash" and known.get("at_start")) else target
    return _asked(view, to, verb, known | {"actor": target})


def in_words(verb: str, target: str, found: dict[str, Any]) -> str:
    """Say what was done: `slow applier for 10 s, ms 5`."""
    if verb == "heal":
        return "healed"
    words = f"{verb} {target}".rstrip()
    if "for" in found:
        words += f" for {found['for']:g} s"
    told = [f"{key} {value}" for key, value in found.items() if key not in ("for", "in")]
    return ", ".join([words, *told])


def _healed(view: MemberView) -> dict[str, Any]:
    """End all faults, root's first: who is frozen answers nobody.

    What an actor answered; {"error": …} for one that does not answer, which is dead, or stuck and
    about to be replaced: its faults end with it. Raises ObserveError if nobody may.
    """
    found: dict[str, Any] = {"root": _asked(view, "root", "heal", {})}
    for name in view.actors():
        try:
            found[name] = _asked(view, name, "heal", {})
            if name == "transport":
                _linked(view, "mend")
        except ObserveError as error:
            found[name] = {"error": str(error)}
    return found


def _nobody(view: MemberView, name: str) -> ObserveError:
    wrong = f"no actor {name!r}; there are" if name else "name an actor:"
    return ObserveError(f"{wrong} {', '.join(view.actors())}")


def _linked(view: MemberView, verb: str, **known: Any) -> dict[str, Any]:
    return _answer(ask_actor(view, "transport", verb, ANSWER_SECONDS, **known), "transport")


def _asked(view: MemberView, name: str, verb: str, known: dict[str, Any]) -> dict[str, Any]:
    if name not in view.shm.names:
        raise _nobody(view, name)
    return _answer(ask_actor(view, name, "fault", ANSWER_SECONDS, verb=verb, **known), name)


def _answer(answer: dict[str, Any] | None, name: str) -> dict[str, Any]:
    if answer is None:
        raise ObserveError(f"{name} does not answer")
    if "error" in answer:
        raise ObserveError(answer["error"])
    return answer
