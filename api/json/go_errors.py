"""What is wrong with a text that is no JSON, in the words of Go's parser.

Clients and scripts look for these words in the answers of etcd's JSON gateway.
"""

from __future__ import annotations

import re
from json import JSONDecodeError
from typing import Final

TOO_SOON: Final = "unexpected EOF"
DEPTH_MAX: Final = 10_000
_EXPECTING_NAME: Final = "Expecting property name enclosed in double quotes"
_LITERALS: Final = ("true", "false", "null")
_EXPECTED: Final = {  # the parser's words -> Go's
    "Expecting value": "looking for beginning of value",
    _EXPECTING_NAME: "looking for beginning of object key string",
    "Expecting ':' delimiter": "after object key",
    "Expecting ',' delimiter": "after object key:value pair",
}
_NUMBERS: Final = (  # what a number may break off after
    (re.compile(r"(?<![\d\"\]}el])-"), "in numeric literal"),
    (re.compile(r"(?<=\d)\."), "after decimal point in numeric literal"),
    (re.compile(r"(?<=\d)[eE][+-]?"), "in exponent of numeric literal"),
)
_HEXADECIMAL: Final = re.compile(r"u[0-9a-fA-F]{0,4}")
_STRINGS: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"')
_BRACKETS: Final = re.compile(r"[\[\]{}]")
_ESCAPES: Final = {"'": "\\'", "\a": "\\a", "\b": "\\b", "\f": "\\f", "\v": "\\v"}
"""What Go writes otherwise than Python."""


def reason(error: JSONDecodeError) -> str:
    """Return Go's words for an error of Python's parser."""
    text, at = error.doc, error.pos
    if text.count("[", 0, at) - text.count("]", 0, at) > DEPTH_MAX:  # Python 3.14 goes deeper
        return "invalid character '[' exceeded max depth"
    if error.msg.startswith("Illegal trailing comma"):  # since Python 3.13, at the comma
        at = len(text) - len(text[at + 1 :].lstrip(" \t\r\n"))
        before = "Expecting value" if "array" in error.msg else _EXPECTING_NAME
        return _invalid(text, at, _EXPECTED[before])
    if error.msg.startswith("Unterminated"):
        return TOO_SOON
    if error.msg.startswith("Invalid control character"):
        return _invalid(text, at, "in string literal")
    if error.msg.startswith("Invalid \\u"):
        digits = _HEXADECIMAL.match(text, at)
        end = digits.end() if digits else at
        return _invalid(text, end, "in \\u hexadecimal character escape")
    if error.msg.startswith("Invalid \\"):
        return _invalid(text, at + 1, "in string escape code")
    at += len(text[at:]) - len(text[at:].lstrip(" \t\r\n"))  # all that is space in JSON
    for literal in _LITERALS if error.msg == "Expecting value" else ():
        same = next((n for n, c in enumerate(literal) if text[at + n : at + n + 1] != c), 0)
        if same:
            return _invalid(text, at + same, f"in literal {literal} (expecting '{literal[same]}')")
    for begun, where in _NUMBERS if "property name" not in error.msg else ():
        if found := begun.match(text, at):
            return _invalid(text, found.end(), where)
    expected = _EXPECTED.get(error.msg)
    if error.msg == "Expecting ',' delimiter" and _is_in_array(text[:at]):
        expected = "after array element"
    return _invalid(text, at, expected) if expected else f"proto: {error}"


def _is_in_array(text: str) -> bool:
    """Tell whether a text breaks off in an array, not in an object."""
    closed = 0
    for bracket in reversed(_BRACKETS.findall(_STRINGS.sub("", text))):
        if bracket in "]}":
            closed += 1
        elif closed:
            closed -= 1
        else:
            return bool(bracket == "[")
    return False


def _invalid(text: str, at: int, where: str) -> str:
    """Name the character at a place as Go does, which reads bytes."""
    if at >= len(text):
        return TOO_SOON
    character = chr(text[at].encode("utf-8", "surrogateescape")[0])
    shown = _ESCAPES.get(character) or repr(character)[1:-1]
    if shown.startswith("\\x") and character > "\x7f":
        shown = f"\\u{ord(character):04x}"
    return f"invalid character '{shown}' {where}"
