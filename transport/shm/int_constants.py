"""A substitute for IntEnum that is faster to create, for large tables of named integers.

Creating an IntEnum takes 20 us per constant, which adds up at import time: the shared-memory layout
names about 200 offsets. Type checkers see the classes built with this module as IntEnums.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from enum import IntEnum

    class IntConstants(IntEnum):
        """A stand-in that makes type checkers treat subclasses of IntConstants as IntEnums."""

else:

    class _Table(type):
        def __new__(cls, name: str, bases: tuple[type, ...], body: dict[str, Any]) -> type:
            """Replace each public integer attribute with a named instance of the new class."""
            table = super().__new__(cls, name, bases, body)
            table.__members__ = members = {}
            for key, value in body.items():
                if type(value) is int and not key.startswith("_"):
                    members[key] = member = int.__new__(table, value)
                    member.name = key
                    setattr(table, key, member)
            return table

        def __iter__(cls) -> Iterator[Any]:
            return iter(cls.__members__.values())

        def __len__(cls) -> int:
            return len(cls.__members__)

        def __getitem__(cls, name: str) -> Any:
            return cls.__members__[name]

    class IntConstants(int, metaclass=_Table):
        """A base class whose integer attributes become named instances of it, as in IntEnum."""

        def __repr__(self) -> str:
            return f"{type(self).__name__}.{getattr(self, 'name', int(self))}"

        __str__ = int.__repr__
