"""Helpers for dataclasses: the decorator of immutable ones, and a class's field names."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Any, TypeVar, dataclass_transform

C = TypeVar("C")


@dataclass_transform(frozen_default=True)
def frozen(cls: type[C]) -> type[C]:
    """Make a class an immutable, hashable dataclass with slots.

    Only type checkers enforce the immutability. `frozen=True` would double the time to define the
    class at every start, and triple the time to create each message.
    """
    return dataclass(slots=True, unsafe_hash=True)(cls)


def field_names(cls: type[Any]) -> tuple[str, ...]:
    """Return the names of a dataclass's fields."""
    return tuple(field.name for field in fields(cls))
