"""Messages as JSON and back, as etcd's gRPC gateway writes and reads them.

It is protobuf's JSON with the names of the .proto files: bytes in base64, 64-bit numbers as
strings, no field that has its default value.
"""

from __future__ import annotations

import binascii
import json
import re
from base64 import b64encode, urlsafe_b64decode
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from typing import Any, Final, TypeVar

from google.protobuf.message import Message

from trouped.api.json.go_errors import reason
from trouped.etcdpb import pool

PIECE_BYTES: Final = 4096  # of a message: what is longer is written part by part, if it has parts


# --- JSON -> messages -----------------------------------------------------------------------------


class MalformedError(Exception):
    """A body is no JSON, or not that of the message it should be; says why, mostly as etcd."""


class _Doubled(dict[str, Any]):
    """An object that has names more than once: an error only where they mean something."""

    names: frozenset[str]


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) == len(pairs):
        return found
    doubled = _Doubled(found)
    doubled.names = frozenset(
        name for name, times in Counter(n for n, _ in pairs).items() if times > 1
    )
    return doubled


class _Literal(float):
    """A number with a fraction or an exponent, and its text: a float is exact up to 2**53 only."""

    def __init__(self, text: str) -> None:
        self.text = text


def _refuse_constant(name: str) -> None:
    raise MalformedError(f"invalid character '{name[0]}' looking for beginning of value")


M = TypeVar("M", bound=Message)
_UNBROKEN: Final = {ord("\r"): None, ord("\n"): None, ord("+"): "-", ord("/"): "_"}
_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=_object, parse_constant=_refuse_constant, parse_float=_Literal
)
_SPACE: Final = re.compile(r"[ \t\r\n]*")
_NO_UTF8: Final = re.compile("[\udc80-\udcff]")
_HALF_A_SURROGATE: Final = re.compile(r"\\u[dD][89a-fA-F]")


def values_in(body: bytes) -> Iterator[Any]:
    """Return the JSON values in a body, one after the other. Raises MalformedError."""
    try:
        text = body.decode("utf-8", "surrogateescape")
        is_utf8 = text.isascii() or _NO_UTF8.search(text) is None
        may_be_broken = not is_utf8 or _HALF_A_SURROGATE.search(text) is not None
        at = _SPACE.match(text).end()  # type: ignore[union-attr]  # it matches anything
        while at < len(text):
            value, at = _DECODER.raw_decode(text, at)
            if may_be_broken:
                dumped(value).encode()  # or the first answer that repeats it can't be written
            yield value
            at = _SPACE.match(text, at).end()  # type: ignore[union-attr]
    except json.JSONDecodeError as error:
        raise MalformedError(reason(error)) from None
    except UnicodeEncodeError:
        what = "invalid escape code" if is_utf8 else "invalid UTF-8"
        raise MalformedError(f"proto: syntax error: {what} in string") from None
    except ValueError as error:  # a number of thousands of digits
        raise MalformedError(f"proto: {error}") from None
    except RecursionError as error:
        opening = "[" if "array" in str(error) else "{"
        raise MalformedError(f"invalid character '{opening}' exceeded max depth") from None


_BASE64: Final = re.compile(r"(?:[A-Za-z0-9+/\r\n]*+|[A-Za-z0-9_\-\r\n]*+)(={0,2})")
_NUMBER: Final = re.compile(r"-?(0|[1-9]\d*+)(\.\d++)?([eE][+-]?\d++)?", re.ASCII)
_DIGITS_MAX: Final = 20
_BOUNDS: Final = {
    pool.TYPE_INT32: ("int32", -(2**31), 2**31),
    pool.TYPE_ENUM: ("enum", -(2**31), 2**31),
    pool.TYPE_UINT32: ("uint32", 0, 2**32),
    pool.TYPE_INT64: ("int64", -(2**63), 2**63),
    pool.TYPE_UINT64: ("uint64", 0, 2**64),
}


def to_message(value: Any, message_type: type[M]) -> M:
    """Return the message that a JSON value stands for. Raises MalformedError.

    protobuf's own parser skips what is no base64, so that a key in plain text would become another
    key without an error.
    """
    message = message_type()
    try:
        _fill(message, value)
    except (ValueError, RecursionError) as error:  # half a surrogate; too deep
        raise MalformedError(f"proto: {error}") from None
    return message


def _fill(message: Any, value: Any) -> None:
    if not isinstance(value, dict):
        raise MalformedError(f"proto: syntax error: unexpected token {_token(value)}")
    descriptor = message.DESCRIPTOR
    by_name, by_json_name = descriptor.fields_by_name, descriptor.fields_by_camelcase_name
    doubled = value.names if isinstance(value, _Doubled) else ()
    seen = set()
    for name, given in value.items():
        field = by_name.get(name) or by_json_name.get(name)
        if field is None:
            continue
        if name in doubled or field.number in seen:
            raise MalformedError(f"proto: duplicate field {json.dumps(name)}")
        seen.add(field.number)
        if given is None:
            continue
        union = field.containing_oneof
        if union is not None and message.WhichOneof(union.name):
            whose = f"oneof {union.full_name} is already set"
            raise MalformedError(f"proto: error parsing {json.dumps(name)}, {whose}")
        known = getattr(message, field.name)
        if hasattr(known, "extend"):
            if not isinstance(given, list):
                raise MalformedError(f"proto: syntax error: unexpected token {_token(given)}")
            for item in given:
                if field.message_type is not None:
                    _fill(known.add(), item)
                else:
                    known.extend(_scalar(field, item))
        elif field.message_type is not None:
            known.SetInParent()
            _fill(known, given)
        else:
            for scalar in _scalar(field, given):
                setattr(message, field.name, scalar)


def _scalar(field: Any, value: Any) -> tuple[Any, ...]:
    """Return a field's value; none for a name that its enum does not know."""
    kind = "bytes"
    if field.type == pool.TYPE_BYTES:
        found = _BASE64.fullmatch(value) if isinstance(value, str) else None
        if found is not None and not (found[1] and len(value) % 4):
            digits = value.translate(_UNBROKEN)
            with suppress(binascii.Error):  # Go counts line breaks when it asks for padding
                return (urlsafe_b64decode(digits + ("==" if len(value) % 4 else "")),)
    elif field.type == pool.TYPE_STRING:
        kind = "string"
        if isinstance(value, str):
            return (value,)
    elif field.type == pool.TYPE_BOOL:
        kind = "bool"
        if isinstance(value, bool):
            return (value,)
    else:
        kind, least, end = _BOUNDS[field.type]
        if kind == "enum" and isinstance(value, str):
            known = field.enum_type.values_by_name.get(value)
            return () if known is None else (known.number,)
        number = _whole(value)
        if number is not None and least <= number < end:
            return (number,)
    raise MalformedError(
        f"proto: invalid value for {kind} field {field.json_name}: {_token(value)}"
    )


def _whole(value: Any) -> int | None:
    """Return a whole number, which may be in quotes; None if it is none."""
    if type(value) is int:
        return value
    text = value.text if isinstance(value, _Literal) else value
    if not (isinstance(text, str) and _NUMBER.fullmatch(text)):
        return None
    try:
        number = Decimal(text)
    except InvalidOperation:  # an exponent of more than 18 digits
        return None
    if number and not 0 <= number.adjusted() < _DIGITS_MAX:
        return None
    return int(number) if number == number.to_integral_value() else None


def _token(value: Any) -> str:
    """Return how Go names what it finds in a wrong place."""
    if isinstance(value, _Literal):
        return value.text
    return (
        json.dumps(value, ensure_ascii=False)
        if not isinstance(value, dict | list)
        else ("[" if isinstance(value, list) else "{")
    )


# --- messages -> JSON -----------------------------------------------------------------------------


def dumped(value: Any) -> str:
    """Return a value as JSON without spaces: scripts look for parts of it."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def to_json(message: Message) -> str:
    """Return a whole message as JSON."""
    return dumped(_fields(message))


def _fields(message: Message) -> dict[str, Any]:
    return {
        field.name: [_shown(field, one) for one in value]
        if hasattr(value, "extend")
        else _shown(field, value)
        for field, value in message.ListFields()
    }


def _shown(field: Any, value: Any) -> Any:
    if field.message_type is not None:
        return _fields(value)
    if field.type == pool.TYPE_BYTES:
        return b64encode(value).decode()
    if field.type in (pool.TYPE_INT64, pool.TYPE_UINT64):
        return str(value)
    if field.type == pool.TYPE_ENUM:
        known = field.enum_type.values_by_number.get(value)
        return value if known is None else known.name
    return value


def pieces(message: Message) -> Iterator[str]:
    """Return a message as JSON, bit by bit: what is long and has parts is never whole."""
    if message.ByteSize() <= PIECE_BYTES:
        yield to_json(message)
        return
    mark = "{"
    for field, value in message.ListFields():
        yield f'{mark}"{field.name}":'
        mark = ","
        if field.message_type is None:
            yield dumped(
                [_shown(field, one) for one in value]
                if hasattr(value, "extend")
                else _shown(field, value)
            )
        elif isinstance(value, Message):
            yield from pieces(value)
        else:
            yield "["
            for place, item in enumerate(value):
                if place:
                    yield ","
                yield from pieces(item)
            yield "]"
    yield "}"
