"""The share of each simulated actor's functions that seeds have entered."""

from __future__ import annotations

import ast
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
ACTORS = (
    "raft_node",
    "applier",
    "lessor",
    "compactor",
    "snapshotter",
    "archiver",
    "transport",
    "gateway",
)
ACTOR_MODULES = [f"trouped.actors.{actor}.actor" for actor in ACTORS]
HTTP_AND_WIRE = re.compile(r"gateway/(http/|v2/|json_routes|client_tls|audit/http)")


def coverage(entered: set[tuple[str, int]]) -> dict[str, dict[str, bool]]:
    """Return, for each actor, whether each of its functions was entered."""
    paths = {name: Path(name).resolve() for name in {name for name, _ in entered}}
    places = {(paths[name], line) for name, line in entered}
    return {
        actor: {
            f"{path.relative_to(ROOT)}:{node.lineno} {node.name}": (path, _first_line(node))
            in places
            for path in sorted((ROOT / "actors" / actor).rglob("*.py"))
            if not HTTP_AND_WIRE.search(str(path))
            for node in ast.walk(ast.parse(path.read_text()))
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        }
        for actor in ACTORS
    }


def _first_line(function) -> int:
    return min(node.lineno for node in (function, *function.decorator_list))
