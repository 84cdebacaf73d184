"""Shared by the tests of client tls and other test modules."""

from __future__ import annotations

from typing import Any


class Sink:
    """Keeps what is logged."""

    def __init__(self) -> None:
        self.lines: list[tuple[str, str, dict[str, Any]]] = []

    def log(self, level: str, msg: str, **fields: Any) -> None:
        self.lines.append((level, msg, fields))

    @property
    def messages(self) -> list[str]:
        return [msg for _, msg, _ in self.lines]
