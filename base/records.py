"""@message, @frozen and @slotted: classes of fields, as `dataclass` would make them, but cheaper.

A member has some two hundred of them, and what `dataclass` compiles for each was a fifth of what a
start cost. Here nothing is compiled for a class: `__init__` is that of any class whose fields are
of the same kinds, with other names in it, and the rest is shared. The functions of `dataclasses`
work on them; what those need is made when it is asked for.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from functools import cache
from operator import attrgetter
from types import CodeType, FunctionType
from typing import Any, TypeVar, dataclass_transform, overload

C = TypeVar("C")
MISSING = dataclasses.MISSING
MADE_ANEW: Any = type("MadeAnew", (), {"__repr__": lambda _: "<factory>"})()
"""The default of an argument whose value a factory makes for every object."""


@dataclass_transform(frozen_default=True)
def message(cls: type[C]) -> type[C]:
    """Frozen to mypy and pyright; at run time slotted, and cheaper to build than if it were.

    Hashable, as nothing changes it, and so it may be another message's default.
    """
    return _made(cls, kw_only=False, eq=True, hashable=True)


@overload
def frozen(cls: type[C], /) -> type[C]: ...
@overload
def frozen(*, kw_only: bool = ...) -> Callable[[type[C]], type[C]]: ...
@dataclass_transform(frozen_default=True, field_specifiers=(dataclasses.field,))
def frozen(cls: Any = None, /, *, kw_only: bool = False) -> Any:
    """As `message`, for what is passed around in a process."""
    if cls is None:
        return lambda cls: _made(cls, kw_only=kw_only, eq=True, hashable=True)
    return _made(cls, kw_only=kw_only, eq=True, hashable=True)


@overload
def slotted(cls: type[C], /) -> type[C]: ...
@overload
def slotted(*, kw_only: bool = ..., eq: bool = ...) -> Callable[[type[C]], type[C]]: ...
@dataclass_transform(field_specifiers=(dataclasses.field,))
def slotted(cls: Any = None, /, *, kw_only: bool = False, eq: bool = True) -> Any:
    """As `dataclass(slots=True)`: its fields may be changed."""
    if cls is None:
        return lambda cls: _made(cls, kw_only=kw_only, eq=eq, hashable=False)
    return _made(cls, kw_only=kw_only, eq=eq, hashable=False)


def field_names(cls: type[Any]) -> tuple[str, ...]:
    """Return the names of the fields of such a class, or of an object of it."""
    names: tuple[str, ...] = cls.__match_args__  # by name only too, unlike in a dataclass
    return names


def replaced(value: C, **changes: Any) -> C:
    """Return a copy with other values in some fields: `dataclasses.replace`, only quicker."""
    cls = type(value)
    for name in field_names(cls):
        if name not in changes:
            changes[name] = getattr(value, name)
    return cls(**changes)


class _Fields:
    """What the functions of `dataclasses` look for, made when one of them first does."""

    def __init__(self, annotations: Mapping[str, Any], values: Mapping[str, Any]) -> None:
        self._annotations = annotations
        self._values = values

    def __get__(self, _: object, cls: type[Any]) -> Any:
        """Return the fields by name."""
        body = {"__annotations__": self._annotations, "__module__": cls.__module__, **self._values}
        body["__doc__"] = cls.__doc__ or "-"  # or dataclass would inspect it to write one
        make = dataclasses.dataclass(init=False, repr=False, eq=False)
        fields = vars(make(type(cls.__name__, (), body)))["__dataclass_fields__"]
        cls.__dataclass_fields__ = fields
        return fields


def _made(cls: type[Any], *, kw_only: bool, eq: bool, hashable: bool) -> type[Any]:
    assert cls.__bases__ == (object,), f"{cls.__name__} has fields of its own only"
    body = dict(vars(cls))
    annotations: dict[str, Any] = cls.__annotations__
    names = tuple(annotations)
    given = {name: body.pop(name) for name in names if name in body}
    body.pop("__dict__", None)
    body.pop("__weakref__", None)
    body["__slots__"] = body["__match_args__"] = names
    body["__init__"] = _init_by_name(cls, names, given) if kw_only else _init(cls, names, given)
    body["__dataclass_fields__"] = _Fields(annotations, given)
    values = attrgetter(*names) if names else type

    def equals(self: Any, other: object) -> bool:
        return values(self) == values(other) if other.__class__ is made else NotImplemented

    def hashed(self: Any) -> int:
        return hash(values(self))

    def shown(self: Any) -> str:
        return f"{made.__qualname__}({', '.join(f'{n}={getattr(self, n)!r}' for n in names)})"

    if eq:
        body["__eq__"] = equals
        body["__hash__"] = hashed if hashable else None
    body.setdefault("__repr__", shown)
    made: type[Any] = type(cls.__name__, (), body)
    return made


def _init_by_name(
    cls: type[Any], names: tuple[str, ...], given: Mapping[str, Any]
) -> Callable[..., None]:
    """Return `__init__` for fields given by name: slower, and not compiled for their number.

    What is made a few times only, mostly out of many fields, has its fields by name only.
    """
    factories: dict[str, Any] = {
        name: value.default_factory
        for name, value in given.items()
        if isinstance(value, dataclasses.Field)
    }
    defaults = {name: value for name, value in given.items() if name not in factories}

    def init(self: Any, **values: Any) -> None:
        values = defaults | {name: make() for name, make in factories.items()} | values
        if values.keys() != set(names):
            wrong = ", ".join(sorted(values.keys() ^ set(names)))
            raise TypeError(f"{cls.__qualname__}: missing or unknown fields: {wrong}")
        for name, value in values.items():
            setattr(self, name, value)

    return init


def _init(cls: type[Any], names: tuple[str, ...], given: Mapping[str, Any]) -> FunctionType:
    """Return `__init__`: of every field the value given, its default or what its factory makes."""
    kinds, scope = "", {"MADE_ANEW": MADE_ANEW}
    defaults: list[Any] = []
    for number, name in enumerate(names):
        default = given.get(name, MISSING)
        kind = "."
        if isinstance(default, dataclasses.Field):
            if default.default_factory is not MISSING:
                scope[f"make{number}"] = default.default_factory
                default, kind = MADE_ANEW, "f"
            elif not default.init:
                kind = "-"
            else:
                default = default.default
        if default is not MISSING and kind != "-":
            defaults.append(default)
        kinds += kind
    code = _code(kinds, "__post_init__" in vars(cls))
    real = {f"field{number}": name for number, name in enumerate(names)}
    code = code.replace(
        co_varnames=tuple([real.get(name, name) for name in code.co_varnames]),
        co_names=tuple([real.get(name, name) for name in code.co_names]),
        co_qualname=f"{cls.__qualname__}.__init__",
    )
    return FunctionType(code, scope, "__init__", tuple(defaults))


@cache
def _code(kinds: str, post_init: bool) -> CodeType:
    """Return the code of `__init__` for fields that are plain `.`, made `f` or no argument `-`."""
    arguments, lines = ["self"], ["pass"]
    for number, kind in enumerate(kinds):
        name = f"field{number}"
        value = f"make{number}() if {name} is MADE_ANEW else {name}" if kind == "f" else name
        if kind != "-":
            arguments.append(name)
            lines.append(f"self.{name} = {value}")
    if post_init:
        lines.append("self.__post_init__()")
    text = f"def __init__({', '.join(arguments)}):\n " + "\n ".join(lines)
    constants = compile(text, "<fields>", "exec").co_consts
    return next(constant for constant in constants if isinstance(constant, CodeType))
