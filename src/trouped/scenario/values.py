"""Reads a YAML file as a tree of values that know their line, for precise error messages.

A scalar stays text until the reader asks for a type. YAML's own guesses, which turn `no` into a
boolean and `010` into 8, therefore never apply.
"""

import re
from collections.abc import Collection
from difflib import get_close_matches
from typing import Final

import yaml

from trouped.net.durations import duration_in
from trouped.net.go_syntax import SECOND
from trouped.scenario.plan import ScenarioError
from trouped.supervisor.config.yaml_file import TAG, YamlError, is_null, line_of, read_yaml

FILE_BYTES_MAX: Final = 256 << 10
_TAGS: Final = ("plain", "str", "int", "float", "bool", "seq", "map", "null")
_NUMBER: Final = re.compile(r"[-+]?(\d+(_\d+)*\.?\d*|\.\d+)([eE][-+]?\d+)?", re.ASCII)


def read_document(data: bytes) -> Value:
    """Parse the bytes of a file. Raises ScenarioError."""
    if len(data) > FILE_BYTES_MAX:
        raise ScenarioError(f"the file is larger than {FILE_BYTES_MAX >> 10} KiB")
    try:
        node = read_yaml(data, merges_first=True)
    except YamlError as error:
        raise ScenarioError(str(error), error.line) from None
    if node is None or is_null(node):
        raise ScenarioError("the file is empty", 1)
    return Value(node, "the scenario")


def _suggestion(word: str, known: Collection[str], *, guesses: bool = True) -> str:
    close = get_close_matches(word[:40], known, 1) if guesses else []
    return f"did you mean {close[0]}?" if close else f"use {', '.join(known)}"


class Value:
    """A YAML node, and the `name` under which it appears. Its methods raise ScenarioError."""

    def __init__(self, node: yaml.Node, name: str) -> None:
        self._node = node
        self.name = name
        self.line = line_of(node)
        if node.tag.removeprefix(TAG) not in _TAGS:
            raise self.error(f"the tag {node.tag!r:.60} is not supported")

    def error(self, text: str) -> ScenarioError:
        """Return an error at this value's line."""
        return ScenarioError(text, self.line)

    def fields(self, known: Collection[str]) -> dict[str, Value]:
        """Return a mapping's values by key.

        Keys ignore case and treat `_` as `-`. A key without a value counts as absent. So does a key
        that starts with `x-`, which can hold anchors.
        """
        if not isinstance(self._node, yaml.MappingNode):
            raise self.error(f"{self.name} must be a mapping with the keys {', '.join(known)}")
        found: dict[str, Value] = {}
        for key_node, node in self._node.value:
            key = Value(key_node, "a key")
            name = key.word()
            if name in found:
                raise key.error(f"{name} is given twice")
            if name in known:
                found[name] = Value(node, name)
            elif not name.startswith("x-"):
                hint = "put a space after the colon" if ":" in name else _suggestion(name, known)
                raise key.error(f"unknown key {key.text()!r:.40} in {self.name}; {hint}")
        return {name: value for name, value in found.items() if not is_null(value._node)}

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
