"""Values into the fields of a struct, by the rules and with the complaints of Go's encoding/json.

1. A key is found by its name, else without regard to case. Keys come in the order of their bytes,
   and the last value for a field counts.
2. null leaves a field as it is. Keys nobody knows are ignored: `Decoded.unknown` names them.
3. A value has the type of its field: no text becomes a number, no truth value a text. But at the
   top, where Go refuses `name: 7`, a whole number written as it is printed is taken for the text it
   can only mean: `Decoded.unquoted` names them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import field
from decimal import Decimal
from typing import Any, Final

from trouped.base.records import frozen, slotted
from trouped.supervisor.config.go_yaml import Node

_BOUNDS: Final = {
    "int": (-(1 << 63), (1 << 63) - 1),
    "int64": (-(1 << 63), (1 << 63) - 1),
    "uint": (0, (1 << 64) - 1),
    "uint64": (0, (1 << 64) - 1),
    "uint32": (0, (1 << 32) - 1),
    "time.Duration": (-(1 << 63), (1 << 63) - 1),
}
_FITTING: Final = {
    "bool": "bool",
    "string": "string",
    "config.V2DeprecationEnum": "string",
    **dict.fromkeys(_BOUNDS, "number"),
}


@frozen
class Struct:
    """A struct of Go: its name with the package, and what its keys hold."""

    name: str
    keys: Mapping[str, str | Struct]
    """Key -> Go's name of the type, in the order of the fields."""
    embedded: Mapping[str, str] = field(default_factory=dict)
    """Key -> the embedded struct it is a field of, which complaints name."""


@slotted
class Decoded:
    """What was found, by the names that the fields have: "client.secure.cert"."""

    values: dict[str, Node] = field(default_factory=dict)
    unknown: list[str] = field(default_factory=list)
    unquoted: list[str] = field(default_factory=list)


class MismatchError(ValueError):
    """A value of the wrong type. The text is Go's; `key` and `node` say what it is about."""

    def __init__(self, found: str, place: str, wanted: str, key: str, node: Node) -> None:
        super().__init__(f"json: cannot unmarshal {found} into Go {place} of type {wanted}")
        self.wanted = wanted
        self.key = key
        self.node = node


def to_node(value: Any) -> Node:
    """Return what `json.loads` made as if it had been read from a file."""
    if isinstance(value, dict):
        return Node({key: to_node(item) for key, item in value.items()}, 1)
    if isinstance(value, list):
        return Node(list(map(to_node, value)), 1)
    return Node(value, 1, str(value))


def decode(node: Node, struct: Struct) -> Decoded:
    """Return the values for a struct. Raises MismatchError for the first that does not fit."""
    decoded = Decoded()
    if node.value is None:
        return decoded
    if not isinstance(node.value, dict):
        raise MismatchError(_kind(node), "value", struct.name, "", node)
    _decode_struct(node.value, struct, "", "", decoded)
    return decoded


def _decode_struct(
    found: Mapping[str, Node], struct: Struct, prefix: str, place: str, decoded: Decoded
) -> None:
    """Add what a struct holds; `prefix` is its key, `place` the same as complaints have it."""
    folded: dict[str, str] = {}
    for name in struct.keys:
        folded.setdefault(name.casefold(), name)
    short = struct.name.rpartition(".")[2]
    for given in sorted(found, key=str.encode):
        name = given if given in struct.keys else folded.get(given.casefold(), "")
        if not name:
            decoded.unknown.append(prefix + given)
            continue
        wanted, node = struct.keys[name], found[given]
        inner = place + (f"{struct.embedded[name]}." if name in struct.embedded else "") + name
        if isinstance(wanted, Struct) and isinstance(node.value, dict):
            _decode_struct(node.value, wanted, f"{prefix}{name}.", f"{inner}.", decoded)
        elif not prefix and wanted == "string" and _is_plain(node):
            decoded.values[name] = node._replace(value=node.text)
            decoded.unquoted.append(name)
        elif node.value is not None:
            for word, fitting, culprit in _complaints(node, wanted):
                where = f"struct field {short}.{inner}"
                raise MismatchError(word, where, fitting, prefix + given, culprit)
            decoded.values[prefix + name] = node


def _complaints(node: Node, wanted: str | Struct) -> Iterator[tuple[str, str, Node]]:
    """Yield what was found, what is wanted and where, for each value that doesn't fit."""
    value = node.value
    if isinstance(wanted, Struct):
        yield _kind(node), wanted.name, node
    elif wanted in _BOUNDS and not isinstance(value, bool) and isinstance(value, (int, float)):
        low, high = _BOUNDS[wanted]
        if not low <= value <= high or value != int(value):
            yield f"number {_number(value)}", wanted, node
    elif wanted.startswith("[]") and isinstance(value, list):
        for item in value:
            if item.value is not None:
                yield from _complaints(item, wanted[2:])
    elif _kind(node) != _FITTING.get(wanted, "array" if wanted.startswith("[]") else "object"):
        yield _kind(node), wanted, node


def _is_plain(node: Node) -> bool:
    return type(node.value) is int and node.text == str(node.value)


def _kind(node: Node) -> str:
    """Return the word for what a value is in JSON."""
    value = node.value
    if isinstance(value, bool):
        return "bool"
    if isinstance(value, (int, float)):
        return "number"
    return "string" if isinstance(value, str) else "array" if isinstance(value, list) else "object"


def _number(value: float) -> str:
    """Print a number as Go's encoding/json does."""
    if isinstance(value, int):
        return str(value)
    if value and not 1e-6 <= abs(value) < 1e21:
        return repr(value).replace("e-0", "e-")
    text = format(Decimal(repr(value)), "f")
    return text.removesuffix(".0")
