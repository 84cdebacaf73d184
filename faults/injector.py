"""`troupectl fault VERB`: injects a temporary fault into a member run with --enable-faults."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from trouped.faults.clients import injection, spec
from trouped.faults.verbs import CLIENT_OPTIONS, CLIENTS, EDGES, LINKS, PEERS, SUPERVISOR
from trouped.faults.verbs import VERBS as VERBS
from trouped.observe.member_view import MemberView, ObserveError
from trouped.observe.peek import ask_actor
from trouped.transport.local.run_directory import KEY_FILE as KEY_FILE

ANSWER_SECONDS: Final = 5.0
DISK: Final = ("fsync-slow", "fsync-fail", "disk-full")


def key(run_dir: Path) -> str:
    """Return the key that authorizes fault injection over HTTP; empty if faults are disabled."""
    try:
        return (run_dir / KEY_FILE).read_text().strip()
    except FileNotFoundError:
        return ""


def inject(view: MemberView, verb: str, target: str, **arguments: Any) -> dict[str, Any]:
    """Inject a fault and return the response. Raises ObserveError if it is rejected.

    `target` is an actor, FROM:TO for an edge (an empty TO means all receivers), or a peer.
    """
    known = {key: value for key, value in arguments.items() if value is not None}
    if verb in CLIENTS:
        return inject_for_clients([view], verb, target, known)
    for name in CLIENT_OPTIONS:
        if name in known:
            raise ObserveError(f"{verb} does not take {name}; only client faults do")
    if verb == "heal":
        return _heal(view)
    is_peer = target and ":" not in target and target not in view.shm.names
    if verb in PEERS or (verb in LINKS and is_peer):
        if "ms" in known:
            known["seconds"] = known.pop("ms") / 1000
        return _inject_on_link(view, verb, **({"peer": target} if target else {}), **known)
    if verb in EDGES:
        sender, _, receiver = target.partition(":")
        return _inject_in_actor(view, sender, verb, known | {"to": receiver})
    if verb in DISK:
        return _inject_in_actor(view, "root", verb, known | ({"actor": target} if target else {}))
    if target not in (*view.shm.names, "zygote"):
        raise _unknown_actor(view, target)
    if verb == "resume":  # the supervisor ends a freeze; the actor ends a suspension or hang
        _inject_in_actor(view, "root", verb, known | {"actor": target})
    to = "root" if verb in SUPERVISOR or (verb == "crash" and known.get("at_start")) else target
    return _inject_in_actor(view, to, verb, known | {"actor": target})


def inject_remotely(
    view: MemberView, verb: str, target: str, options: dict[str, Any]
) -> dict[str, Any]:
    """Inject a fault that was requested on a status page, perhaps that of another member."""
    if not key(view.run_dir):
        raise ObserveError(f"start {view.info['name']} with --enable-faults")
    try:
        return inject(view, verb, target, **options)
    except (ValueError, TypeError) as error:
        raise ObserveError(str(error)) from None


def inject_for_clients(
    views: Sequence[MemberView], verb: str, target: str, options: Mapping[str, Any]
) -> dict[str, Any]:
    """Inject a client fault into members of one cluster. Raises ObserveError if it is rejected."""
    if not views:
        raise ObserveError("no member is running")
    try:
        return injection.inject(views, spec.parse(verb, target, options))
    except spec.ClientFaultError as error:
        raise ObserveError(str(error)) from None
    except OSError as error:
        raise ObserveError(f"cannot store the fault in the run directory: {error}") from None


def describe(verb: str, target: str, found: dict[str, Any]) -> str:
    """Describe an injected fault, as in `slow applier for 10 s, ms 5`."""
    if verb == "heal":
        return "healed"
    text = f"{verb} {target}".rstrip()
    if "for" in found:
        text += f" for {found['for']:g} s"
    if verb in CLIENTS:
        found = {key: _plain(value) for key, value in found.items()}
    details = [f"{key} {value}" for key, value in found.items() if key not in ("for", "in")]
    return ", ".join([text, *details])


def _plain(value: object) -> object:
    if isinstance(value, list):
        return " ".join(value)
    return f"{value:.10g}" if isinstance(value, float) else value


def describe_listed(listed: Mapping[str, Any]) -> str:
    """Describe one of the active or ended faults that the verb `list` returned."""
    fault = dict(listed)
    name, verb, target = fault.pop("id"), fault.pop("verb"), fault.pop("target")
    fault.pop("peer", None)
    if "seconds_left" in fault:
        state = f"{fault.pop('seconds_left'):g} s left"
    else:
        lasted, reason = fault.pop("lasted"), fault.pop("reason")
        fault.pop("for", None)
        state = f"ended after {lasted:.1f} s" if lasted else "done"
        state += f": {reason}" if reason else ""
    return f"{name}  {describe(verb, target, fault)}, {state}"


def _heal(view: MemberView) -> dict[str, Any]:
    """Clear all faults; return each actor's response. Raises ObserveError if faults are disabled.

    The supervisor's faults are cleared first. That resumes the actors that it has frozen, which
    could not respond otherwise. An actor that still does not respond is reported as {"error": …}.
    Such an actor is dead, or stuck and about to be replaced, so its faults end with its process.
    """
    found: dict[str, Any] = {"root": _inject_in_actor(view, "root", "heal", {})}
    for name in view.actors():
        try:
            found[name] = _inject_in_actor(view, name, "heal", {})
            if name == "transport":
                _inject_on_link(view, "mend")
        except ObserveError as error:
            found[name] = {"error": str(error)}
    try:
        inject_for_clients([view], "clear", "", {})
    except ObserveError as error:
        found[injection.QUOTA_GATEWAY] = {"error": str(error)}
    return found


def _unknown_actor(view: MemberView, name: str) -> ObserveError:
    wrong = f"no actor {name!r}; there are" if name else "name an actor:"
    return ObserveError(f"{wrong} {', '.join(view.actors())}")


def _inject_on_link(view: MemberView, verb: str, **known: Any) -> dict[str, Any]:
    return _checked(ask_actor(view, "transport", verb, ANSWER_SECONDS, **known), "transport")


def _inject_in_actor(
    view: MemberView, name: str, verb: str, known: dict[str, Any]
) -> dict[str, Any]:
    if name not in view.shm.names:
        raise _unknown_actor(view, name)
    return _checked(ask_actor(view, name, "fault", ANSWER_SECONDS, verb=verb, **known), name)


def _checked(answer: dict[str, Any] | None, name: str) -> dict[str, Any]:
    if answer is None:
        raise ObserveError(f"{name} does not answer")
    if "error" in answer:
        raise ObserveError(answer["error"])
    return answer
