"""Reads a YAML file as a tree of values that know their line, for precise error messages.

A scalar stays text until the reader asks for a type. YAML's own guesses, which turn `no` into a
boolean and `010` into 8, therefore never apply. Aliases are never expanded, so a small file cannot
use much memory.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Collection, Iterator
from difflib import get_close_matches
from typing import Any, Final

import yaml

from trouped.net.durations import duration_in
from trouped.net.go_syntax import SECOND
from trouped.scenario.plan import ScenarioError

FILE_BYTES_MAX: Final = 256 << 10
DEPTH_MAX: Final = 16
_CORE_TAG: Final = "tag:yaml.org,2002:"
_TAGS: Final = {_CORE_TAG + name for name in ("str", "int", "float", "bool", "seq", "map", "null")}
_NUMBER: Final = re.compile(r"[-+]?(\d+(_\d+)*\.?\d*|\.\d+)([eE][-+]?\d+)?", re.ASCII)


def read_document(data: bytes) -> Value:
    """Parse the bytes of a file. Raises ScenarioError."""
    if len(data) > FILE_BYTES_MAX:
        raise ScenarioError(f"the file is larger than {FILE_BYTES_MAX >> 10} KiB")
    text = _decode(data)
    try:
        _check_structure(text)
        nodes = [node for node in yaml.compose_all(text, yaml.SafeLoader) if not _is_null(node)]
    except yaml.MarkedYAMLError as error:
        raise _syntax_error(error, text) from None
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, error.position) + 1
        raise ScenarioError(f"the character U+{error.character:04X} is not allowed", line) from None
    if not nodes:
        raise ScenarioError("the file is empty", 1)
    if len(nodes) > 1:
        raise Value(nodes[1], "").error("a file holds one scenario, but a second one starts here")
    return Value(nodes[0], "the scenario")


def _decode(data: bytes) -> str:
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = data.decode("utf-16" if is_utf16 else "utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(error.encoding).count("\n") + 1
        encoding = "UTF-16" if is_utf16 else "UTF-8"
        raise ScenarioError(f"the file is not valid {encoding}; save it as UTF-8", line) from None
    text = re.sub(r"\r\n?", "\n", text).removesuffix("\x1a")
    text = text.replace("\N{NO-BREAK SPACE}", " ")  # as in text copied from a web page
    # PyYAML refuses tabs in two places where YAML allows them: after a colon, and at a line's end.
    lines = (line.rstrip(" \t") for line in text.split("\n"))
    return "\n".join(re.sub(r"^([ -]*\w+:)\t+", r"\1 ", line) for line in lines)


def _events(text: str) -> Iterator[yaml.Event]:
    """Like `yaml.parse`, which does not check the range of a character escape or a YAML version."""
    loader: Any = yaml.SafeLoader(text)
    try:
        while loader.check_event():
            yield loader.get_event()
    except (ValueError, OverflowError):
        problem = "invalid YAML: a character escape or a version number is out of range"
        raise ScenarioError(problem, loader.line + 1) from None


def _check_structure(text: str) -> None:
    """Refuse deep nesting, on which the composer would overflow the stack, and custom tags."""
    depth = 0
    for event in _events(text):
        line = event.start_mark.line + 1 if event.start_mark else 1
        depth += isinstance(event, yaml.CollectionStartEvent)
        depth -= isinstance(event, yaml.CollectionEndEvent)
        if depth > DEPTH_MAX:
            raise ScenarioError("values are nested too deeply", line)
        if (tag := getattr(event, "tag", None)) and tag not in _TAGS:
            raise ScenarioError(f"the tag {tag!r:.60} is not supported", line)


def _syntax_error(error: yaml.MarkedYAMLError, text: str) -> ScenarioError:
    mark = error.problem_mark or error.context_mark
    line = mark.line + 1 if mark else 1
    if mark and text[mark.index : mark.index + 1] == "\t":
        return ScenarioError("YAML does not allow a tab here; use spaces", line)
    if mark and text.startswith("```", mark.index):
        return ScenarioError("this is a Markdown code fence, not YAML; remove the line", line)
    context = ""
    if error.context and error.context_mark:
        context = f" ({error.context} from line {error.context_mark.line + 1})"
    return ScenarioError(f"invalid YAML: {error.problem}{context}", line)


def _is_null(node: yaml.Node) -> bool:
    return bool(node.tag == _CORE_TAG + "null")


def _suggestion(word: str, known: Collection[str], *, guesses: bool = True) -> str:
    close = get_close_matches(word[:40], known, 1) if guesses else []
    return f"did you mean {close[0]}?" if close else f"use {', '.join(known)}"


class Value:
    """A YAML node, and the `name` under which it appears. Its methods raise ScenarioError."""

    def __init__(self, node: yaml.Node, name: str) -> None:
        self._node = node
        self.name = name
        self.line: int = node.start_mark.line + 1

    def error(self, text: str) -> ScenarioError:
        """Return an error at this value's line."""
        return ScenarioError(text, self.line)

    def fields(self, known: Collection[str]) -> dict[str, Value]:
        """Return a mapping's values by key, with merge keys (`<<`) resolved.

        Keys ignore case and treat `_` as `-`. A key without a value counts as absent. So does a key
        that starts with `x-`, which can hold anchors.
        """
        found: dict[str, Value] = {}
        mappings, seen = [self], set()
        while mappings:
            mapping = mappings.pop()
            if id(mapping._node) not in seen:
                seen.add(id(mapping._node))
                own = mapping._own_fields(known)
                merged = own.pop("<<", None)
                mappings += reversed(merged.items()) if merged else ()
                found = own | found
        return {name: value for name, value in found.items() if not _is_null(value._node)}

    def _own_fields(self, known: Collection[str]) -> dict[str, Value]:
        if not isinstance(self._node, yaml.MappingNode):
            raise self.error(f"{self.name} must be a mapping with the keys {', '.join(known)}")
        found: dict[str, Value] = {}
        for key_node, node in self._node.value:
            key = Value(key_node, "a key")
            name = key.word()
            if name in found:
                raise key.error(f"{name} is given twice")
            if name in known or name == "<<":
                found[name] = Value(node, name)
            elif not name.startswith("x-"):
                hint = "put a space after the colon" if ":" in name else _suggestion(name, known)
                raise key.error(f"unknown key {key.text()!r:.40} in {self.name}; {hint}")
        return found

    def items(self, name: str = "") -> list[Value]:
        """Return a list's items. A single value counts as a list of one."""
        nodes = self._node.value if isinstance(self._node, yaml.SequenceNode) else [self._node]
        return [Value(node, name or self.name) for node in nodes]

    def text(self) -> str:
        """Return a scalar as it is written."""
        if not isinstance(self._node, yaml.ScalarNode):
            raise self.error(f"{self.name} must be a single value, not a list or a mapping")
        text = str(self._node.value)
        if re.search("[\0\ud800-\udfff]", text):
            raise self.error(f"{self.name} contains an invalid character")
        return text

    def word(self) -> str:
        """Return a scalar in lower case, with dashes for underscores and spaces."""
        return re.sub(r"[\s_]+", "-", self.text().strip().lower())

    def choice(self, known: Collection[str], *, guesses: bool = True) -> str:
        """Return which of the `known` words this is. With `guesses`, an error names the nearest."""
        if (word := self.word()) not in known:
            hint = _suggestion(word, known, guesses=guesses)
            raise self.error(f"unknown {self.name} {self.text()!r:.40}; {hint}")
        return word

    def number(self, least: float, most: float) -> float:
        """Return a number within limits. A fraction may be given as a percentage."""
        text = self.text().strip()
        is_percentage = most == 1 and text.endswith("%")
        digits = text[:-1].strip() if is_percentage else text
        if not _NUMBER.fullmatch(digits):
            raise self.error(f"{self.name} must be a number such as 1000 or 0.5, not {text!r:.40}")
        return self._within(float(digits) / (100 if is_percentage else 1), least, most, "")

    def whole_number(self, least: int, most: int) -> int:
        """Return an integer within limits."""
        number = self.number(least, most)
        if number != int(number):
            raise self.error(f"{self.name} must be a whole number, not {number:g}")
        return int(number)

    def seconds(self, least: float, most: float, bare_unit: int = SECOND) -> float:
        """Return a duration such as 500ms, 2 s or 1m30s. A bare number counts `bare_unit`."""
        try:
            seconds = duration_in(self.text(), bare_unit) / (SECOND / bare_unit)
        except ValueError:
            wanted = "a duration such as 500ms, 2.5s or 1m30s"
            raise self.error(f"{self.name} must be {wanted}, not {self.text()!r:.40}") from None
        return self._within(seconds, least, most, " s")

    def _within(self, number: float, least: float, most: float, unit: str) -> float:
        if not least <= number <= most:
            limits = f"between {least:.12g} and {most:.12g}{unit}"
            raise self.error(f"{self.name} must be {limits}, not {number:.12g}{unit}")
        return number
