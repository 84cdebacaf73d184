"""Decodes parsed YAML or JSON as Go's encoding/json would decode it into a struct.

This lets trouped accept the same configuration as etcd, and reject the rest with the same error
messages. The rules are:

1. A key matches a field exactly, or else case-insensitively. Keys are processed in byte order, and
   the last value for a field wins.
2. null leaves a field unchanged. Unknown keys are ignored and listed in `Decoded.unknown`.
3. A value must have its field's type: a string is not converted to a number, nor a boolean to a
   string. There is one exception. Go rejects `name: 7`, but at the top level trouped accepts a
   plain decimal integer as a string, and lists its key in `Decoded.unquoted`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, Final

from trouped.base.records import frozen
from trouped.supervisor.config.go_yaml import Node

STRING_OR_DURATION: Final = "string or time.Duration"
"""Not a Go type: either nanoseconds, or a string that the caller parses."""
_BOUNDS: Final = {
    "int": (-(1 << 63), (1 << 63) - 1),
    "int64": (-(1 << 63), (1 << 63) - 1),
    "uint": (0, (1 << 64) - 1),
    "uint64": (0, (1 << 64) - 1),
    "uint32": (0, (1 << 32) - 1),
    "time.Duration": (-(1 << 63), (1 << 63) - 1),
}
_JSON_TYPES: Final = {
    "bool": "bool",
    "string": "string",
    "config.V2DeprecationEnum": "string",
    **dict.fromkeys(_BOUNDS, "number"),
}


@frozen
class Struct:
    """The description of a Go struct: its package-qualified name and the type of each key."""

    name: str
    keys: Mapping[str, str | Struct]
    """Key -> Go type name or nested struct, in field order."""
    embedded: Mapping[str, str] = field(default_factory=dict)
    """Maps a key to the name of the embedded Go struct that declares it.

    Go's error messages include that name.
    """


@dataclass(slots=True)
class Decoded:
    """The result of decoding. Values are keyed by dotted field path, like "client.secure.cert"."""

    values: dict[str, Node] = field(default_factory=dict)
    unknown: list[str] = field(default_factory=list)
    unquoted: list[str] = field(default_factory=list)


class MismatchError(ValueError):
    """A value does not have the type of its Go struct field.

    The error message is the one that Go gives. `key` and `node` identify the offending value.
    """

    def __init__(self, found: str, go_path: str, wanted: str, key: str, node: Node) -> None:
        super().__init__(f"json: cannot unmarshal {found} into Go {go_path} of type {wanted}")
        self.wanted = wanted
        self.key = key
        self.node = node


def to_node(value: Any) -> Node:
    """Convert a result of `json.loads` to the Node tree that `read_yaml` would produce."""
    if isinstance(value, dict):
        return Node({key: to_node(item) for key, item in value.items()}, 1)
    if isinstance(value, list):
        return Node(list(map(to_node, value)), 1)
    return Node(value, 1, str(value))


def decode(node: Node, struct: Struct) -> Decoded:
    """Decode `node` into `struct`. Raises MismatchError for the first value of a wrong type."""
    decoded = Decoded()
    if node.value is None:
        return decoded
    if not isinstance(node.value, dict):
        raise MismatchError(_kind(node), "value", struct.name, "", node)
    _decode_struct(node.value, struct, "", "", decoded)
    return decoded


def _decode_struct(
    found: Mapping[str, Node], struct: Struct, prefix: str, go_path: str, decoded: Decoded
) -> None:
    """Decode the mapping `found` as the Go struct `struct`, and add the results to `decoded`.

    `prefix` is the dotted path of keys that leads to this mapping. `go_path` is the same path as
    Go's error messages spell it.
    """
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
        inner = go_path + (f"{struct.embedded[name]}." if name in struct.embedded else "") + name
        if isinstance(wanted, Struct) and isinstance(node.value, dict):
            _decode_struct(node.value, wanted, f"{prefix}{name}.", f"{inner}.", decoded)
        elif not prefix and wanted == "string" and _is_plain(node):
            decoded.values[name] = node._replace(value=node.text)
            decoded.unquoted.append(name)
        elif node.value is not None:
            for actual, expected, culprit in _mismatches(node, wanted):
                where = f"struct field {short}.{inner}"
                raise MismatchError(actual, where, expected, prefix + given, culprit)
            decoded.values[prefix + name] = node


def _mismatches(node: Node, wanted: str | Struct) -> Iterator[tuple[str, str, Node]]:
    """Yield (actual type, expected type, node) for each value that has the wrong type."""
    value = node.value
    if isinstance(wanted, Struct):
        yield _kind(node), wanted.name, node
    elif wanted == STRING_OR_DURATION:
        yield from _mismatches(node, "string" if isinstance(value, str) else "time.Duration")
    elif wanted in _BOUNDS and not isinstance(value, bool) and isinstance(value, (int, float)):
        low, high = _BOUNDS[wanted]
        if not low <= value <= high or value != int(value):
            yield f"number {_number(value)}", wanted, node
    elif wanted.startswith("[]") and isinstance(value, list):
        for item in value:
            if item.value is not None:
                yield from _mismatches(item, wanted[2:])
    elif _kind(node) != _JSON_TYPES.get(wanted, "array" if wanted.startswith("[]") else "object"):
        yield _kind(node), wanted, node


def _is_plain(node: Node) -> bool:
    return type(node.value) is int and node.text == str(node.value)


def _kind(node: Node) -> str:
    """Return the name of a value's JSON type."""
    value = node.value
    if isinstance(value, bool):
        return "bool"
    if isinstance(value, (int, float)):
        return "number"
    return "string" if isinstance(value, str) else "array" if isinstance(value, list) else "object"


def _number(value: float) -> str:
    """Format a number as Go's encoding/json does."""
    if isinstance(value, int):
        return str(value)
    if value and not 1e-6 <= abs(value) < 1e21:
        return repr(value).replace("e-0", "e-")
    text = format(Decimal(repr(value)), "f")
    return text.removesuffix(".0")
