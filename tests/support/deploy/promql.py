"""Which metrics a PromQL expression asks for, and a Prometheus to ask."""

from __future__ import annotations

import json
import re
import urllib.parse
import urllib.request
from typing import Any

_NOT_NAMES = (
    r'\{(?:[^}"]|"[^"]*")*\}',  # matchers, whose strings may hold a brace
    r"\[[^\]]*\]|\boffset \w+",
    r"\b(?:by|without|on|ignoring|group_left|group_right) *\([^)]*\)",
    r"\b(?:and|or|unless|bool)\b",
    r"\b\w+\s*(?=\()",  # functions
)


def metrics(expression: str) -> set[str]:
    """Return the names of the metrics in an expression."""
    for pattern in _NOT_NAMES:
        expression = re.sub(pattern, " ", expression)
    return set(re.findall(r"\b[a-zA-Z_:][\w:]*", expression))


def samples(exposition: str) -> set[str]:
    """Return the names of the samples of `/metrics`."""
    return set(re.findall(r"^([a-zA-Z_:][\w:]*)[{ ]", exposition, re.M))


class Prometheus:
    """The HTTP API of a running one."""

    def __init__(self, port: int) -> None:
        self.url = f"http://127.0.0.1:{port}"

    def get(self, path: str, **arguments: str) -> Any:
        """Return what a path of the API answers."""
        query = urllib.parse.urlencode(arguments)
        with urllib.request.urlopen(f"{self.url}/api/v1/{path}?{query}", timeout=30) as response:
            return json.load(response)["data"]

    def query(self, expression: str) -> list[Any]:
        """Return the samples that an expression has now."""
        found: list[Any] = self.get("query", query=expression)["result"]
        return found
