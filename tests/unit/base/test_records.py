"""@message, @frozen and @slotted behave like `dataclass`."""

from __future__ import annotations

import dataclasses
import sys
from typing import Any

import pytest

from trouped.base.records import field_names, frozen, message, replaced, slotted


@message
class Sent:
    """With defaults."""

    to: int
    text: str = "-"
    rest: tuple[int, ...] = ()


@dataclasses.dataclass(slots=True, unsafe_hash=True)
class Plain:
    """The same class, made with `dataclass`."""

    to: int
    text: str = "-"
    rest: tuple[int, ...] = ()


@frozen(kw_only=True)
class Named:
    """Keyword-only fields, one of them with a default factory."""

    name: str
    found: list[int] = dataclasses.field(default_factory=list)


@slotted(eq=False)
class Changing:
    """One field is not an argument of `__init__`."""

    start: int
    seen: list[int] = dataclasses.field(default_factory=list)
    next: int = dataclasses.field(init=False)

    def __post_init__(self) -> None:
        self.next = self.start + 1


@message
class Empty:
    """Without fields."""


def refusal(cls: type[Any], *arguments: Any) -> str:
    with pytest.raises(TypeError) as refused:
        cls(*arguments)
    return str(refused.value).replace(cls.__name__, "X")


def test_init_equality_and_repr_match_dataclass() -> None:
    assert repr(Sent(1, rest=(2,))) == repr(Plain(1, rest=(2,))).replace("Plain", "Sent")
    assert [field.name for field in dataclasses.fields(Sent)] == ["to", "text", "rest"]  # type: ignore[arg-type]
    assert Sent(1) == Sent(1, "-") != Sent(2)
    assert len({Sent(1), Sent(1), Sent(2)}) == 2
    assert dataclasses.replace(Sent(1), text="x") == Sent(1, "x")  # type: ignore[type-var]
    assert Empty() == Empty() != Sent(1)
    assert not hasattr(Sent(1), "__dict__")


@pytest.mark.parametrize("arguments", [(), (1, 2, 3, 4)])
def test_wrong_arguments_raise_the_same_errors(arguments: tuple[int, ...]) -> None:
    assert refusal(Sent, *arguments) == refusal(Plain, *arguments)


def test_keyword_only_fields_and_factories() -> None:
    one, other = Named(name="a"), Named(name="a")
    one.found.append(1)

    assert (one.found, other.found) == ([1], [])
    with pytest.raises(TypeError, match="fields: name, other"):
        Named(other="a")  # type: ignore[call-arg]


def test_mutable_and_non_init_fields() -> None:
    one, other = Changing(1), Changing(1, [2])
    one.start = 7

    assert repr(one) == "Changing(start=7, seen=[], next=2)"
    assert (other.seen, one == other, len({one, other})) == ([2], False, 2)
    assert dataclasses.asdict(other) == {"start": 1, "seen": [2], "next": 2}
    with pytest.raises(TypeError, match="unhashable"):
        hash(slotted(type("Some", (), {"__annotations__": {"to": int}}))(1))


def test_field_names_and_replaced_do_not_need_dataclasses() -> None:
    assert field_names(Named) == ("name", "found")
    assert replaced(Sent(1, rest=(2,)), text="x") == Sent(1, "x", (2,))


def test_nothing_is_compiled_for_a_class() -> None:
    compiled: list[object] = []
    watching = [True]

    def note(event: str, arguments: tuple[object, ...]) -> None:
        if event == "compile" and watching[0]:
            compiled.append(arguments)

    sys.addaudithook(note)  # permanent: audit hooks cannot be removed
    message(type("Another", (), {"__doc__": "-", "__annotations__": {"to": int, "text": str}}))
    message(type("Further", (), {"__doc__": "-", "__annotations__": {"of": int, "about": str}}))
    watching[0] = False

    assert len(compiled) <= 1  # once for each number of fields


def test_a_subclass_has_the_fields_of_its_base_and_no_dict() -> None:
    @frozen(kw_only=True)
    class Aged(Named):
        age: int

    assert field_names(Aged) == ("name", "found", "age")
    assert replaced(Aged(name="a", found=[], age=1), age=2) == Aged(name="a", found=[], age=2)
    assert not hasattr(Aged(name="a", found=[], age=1), "__dict__")
