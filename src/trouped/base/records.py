"""The decorators @message, @frozen and @slotted: faster-loading replacements for `dataclass`.

A member defines about two hundred record classes. `dataclass` compiles methods for each class,
which took a fifth of the member's start-up time. These decorators avoid compiling per class. Each
field is of one of three kinds: it is a plain argument of `__init__`, it has a default factory, or
it is not an argument of `__init__`. One template `__init__` is compiled for each sequence of kinds,
and each class gets a copy with its own field names substituted. `__eq__`, `__hash__` and `__repr__`
are generic functions that need no compilation.

The functions of the `dataclasses` module work on these classes. The metadata that those functions
need is built on first use.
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
FROM_FACTORY: Any = type("FromFactory", (), {"__repr__": lambda _: "<factory>"})()
"""The placeholder default of an argument whose value comes from a `default_factory`."""


@dataclass_transform(frozen_default=True)
def message(cls: type[C]) -> type[C]:
    """Define an immutable record class for a message.

    Only type checkers enforce the immutability, because a run-time check would slow down
    construction. Instances have `__slots__` and are hashable, so an instance can be the default
    value of another message's field.
    """
    return _build_class(cls, kw_only=False, eq=True, hashable=True)


@overload
def frozen(cls: type[C], /) -> type[C]: ...
@overload
def frozen(*, kw_only: bool = ...) -> Callable[[type[C]], type[C]]: ...
@dataclass_transform(frozen_default=True, field_specifiers=(dataclasses.field,))
def frozen(cls: Any = None, /, *, kw_only: bool = False) -> Any:
    """Define an immutable record class for values that are not sent between processes.

    The class is built like a `@message` class: instances have `__slots__` and are hashable, and
    only type checkers enforce the immutability. `kw_only` makes all fields keyword-only. A
    subclass inherits the fields of its base class, but not their defaults.
    """
    if cls is None:
        return lambda cls: _build_class(cls, kw_only=kw_only, eq=True, hashable=True)
    return _build_class(cls, kw_only=kw_only, eq=True, hashable=True)


@overload
def slotted(cls: type[C], /) -> type[C]: ...
@overload
def slotted(*, kw_only: bool = ..., eq: bool = ...) -> Callable[[type[C]], type[C]]: ...
@dataclass_transform(field_specifiers=(dataclasses.field,))
def slotted(cls: Any = None, /, *, kw_only: bool = False, eq: bool = True) -> Any:
    """Define a mutable record class, like `dataclass(slots=True)`."""
    if cls is None:
        return lambda cls: _build_class(cls, kw_only=kw_only, eq=eq, hashable=False)
    return _build_class(cls, kw_only=kw_only, eq=eq, hashable=False)


def field_names(cls: type[Any]) -> tuple[str, ...]:
    """Return the field names of a record class or instance."""
    names: tuple[str, ...] = cls.__match_args__  # unlike a dataclass, includes keyword-only fields
    return names


def replaced(value: C, **changes: Any) -> C:
    """Return a copy with some fields changed; a faster `dataclasses.replace`."""
    cls = type(value)
    for name in field_names(cls):
        if name not in changes:
            changes[name] = getattr(value, name)
    return cls(**changes)


class _Fields:
    """A descriptor that builds `__dataclass_fields__` the first time `dataclasses` needs it."""

    def __init__(self, annotations: Mapping[str, Any], values: Mapping[str, Any]) -> None:
        self._annotations = annotations
        self._values = values

    def __get__(self, _: object, cls: type[Any]) -> Any:
        """Build the class's `dataclasses.Field` objects, cache them, and return them by name."""
        body = {"__annotations__": self._annotations, "__module__": cls.__module__, **self._values}
        body["__doc__"] = cls.__doc__ or "-"  # otherwise dataclass would generate one by inspection
        make = dataclasses.dataclass(init=False, repr=False, eq=False)
        fields = vars(make(type(cls.__name__, (), body)))["__dataclass_fields__"]
        cls.__dataclass_fields__ = fields
        return fields


def _build_class(cls: type[Any], *, kw_only: bool, eq: bool, hashable: bool) -> type[Any]:
    body = dict(vars(cls))
    annotations: dict[str, Any] = {}
    for base in reversed(cls.__mro__):
        annotations |= getattr(base, "__annotations__", {})
    names = tuple(annotations)
    given = {name: body.pop(name) for name in names if name in body}
    body.pop("__dict__", None)
    body.pop("__weakref__", None)
    body["__slots__"] = tuple(cls.__annotations__)
    body["__match_args__"] = names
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
    made: type[Any] = type(cls.__name__, cls.__bases__, body)
    return made


def _init_by_name(
    cls: type[Any], names: tuple[str, ...], given: Mapping[str, Any]
) -> Callable[..., None]:
    """Return an `__init__` that takes the fields as keyword arguments and sets them in a loop.

    This is slower per call than a compiled `__init__`, but costs no compilation at import. The
    trade suits keyword-only classes, which usually have many fields and few instances.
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
    """Return an `__init__` that sets each field from its argument, default or factory."""
    kinds, scope = "", {"FROM_FACTORY": FROM_FACTORY}
    defaults: list[Any] = []
    for number, name in enumerate(names):
        default = given.get(name, MISSING)
        kind = "."
        if isinstance(default, dataclasses.Field):
            if default.default_factory is not MISSING:
                scope[f"make{number}"] = default.default_factory
                default, kind = FROM_FACTORY, "f"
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
    """Compile a template `__init__` for a class whose fields are described by `kinds`.

    `kinds` has one character per field: `.` for a plain field, `f` for a field with a default
    factory, and `-` for a field that is not an argument of `__init__`.
    """
    arguments, lines = ["self"], ["pass"]
    for number, kind in enumerate(kinds):
        name = f"field{number}"
        value = f"make{number}() if {name} is FROM_FACTORY else {name}" if kind == "f" else name
        if kind != "-":
            arguments.append(name)
            lines.append(f"self.{name} = {value}")
    if post_init:
        lines.append("self.__post_init__()")
    text = f"def __init__({', '.join(arguments)}):\n " + "\n ".join(lines)
    constants = compile(text, "<fields>", "exec").co_consts
    return next(constant for constant in constants if isinstance(constant, CodeType))
