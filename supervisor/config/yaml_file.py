"""Parses configuration files and scenarios into PyYAML's nodes, which know their lines.

A scalar stays text until its reader asks for a type, and an alias shares its node instead of
copying it. etcd drops a second document, and the first of a key's two values. Both are errors here,
because the dropped text may be what protects the member.
"""

import base64
import math
import re
import unicodedata
from contextlib import suppress
from typing import Any, Final

import yaml

from trouped.net.go_syntax import parse_int, parse_uint
from trouped.net.text_files import decode

TAG: Final = "tag:yaml.org,2002:"
_PLAIN: Final = TAG + "plain"
"""Our tag for a scalar that has neither quotes nor a tag."""
_INFERRED: Final = {TAG + name for name in ("plain", "bool", "int", "float", "null")}
_KEYWORDS: Final = {
    form: value
    for value, words in ((True, "y yes true on"), (False, "n no false off"), (None, "~ null "))
    for word in words.split(" ")
    for form in (word, word.title(), word.upper())
}
_HARMLESS: Final = " \N{ZERO WIDTH NON-JOINER}\N{ZERO WIDTH JOINER}"
"""The joiners are parts of words in several scripts, and of emoji."""
_FLOAT: Final = r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?"


class YamlError(ValueError):
    """A file is malformed at `line`, which counts from 1."""

    def __init__(self, text: str, line: int) -> None:
        super().__init__(text)
        self.line = line


def line_of(node: Any) -> int:
    """Return the line on which a node or an event starts."""
    return int(node.start_mark.line) + 1


def read_yaml(data: bytes, *, merges_first: bool = False) -> yaml.Node | None:
    """Return the document, if there is one, with merge keys (`<<`) resolved. Raises YamlError.

    In YAML, a merge yields to all keys of its mapping, and in etcd only to those that follow it.
    Without `merges_first`, a file is refused if that matters.
    """
    _refuse_invisible_characters(decode(data))
    try:
        composer = _Composer(data, merges_first)
        document = composer.get_node() if composer.check_node() else None
        while composer.check_node():
            if (node := composer.get_node()) and not is_null(node):
                text = "a second document would be ignored; remove the `---` before it"
                raise YamlError(text, line_of(node))
    except yaml.MarkedYAMLError as error:
        text = f"invalid YAML: {error.problem}"
        if "cannot start any token" in text:
            text += ", such as a tab, @, % or the ` of a Markdown code fence"
        elif error.context_mark:
            text += f" ({error.context} from line {error.context_mark.line + 1})"
        raise YamlError(text, error.problem_mark.line + 1 if error.problem_mark else 1) from None
    except yaml.reader.ReaderError as error:
        line = decode(data[: error.position]).count("\n") + 1
        raise YamlError(f"{error.reason}; save the file as UTF-8 text", line) from None
    except RecursionError:
        raise YamlError("values are nested too deeply", 1) from None
    except YamlError:
        raise
    except ValueError, OverflowError:  # only without libyaml
        raise YamlError("invalid YAML: an escape or a version is out of range", 1) from None
    return document


def _refuse_invisible_characters(text: str) -> None:
    """Text from a web page may have them. They would make another key or path look the same."""
    for number, line in enumerate(text.splitlines(), 1):
        for character in "" if line.isascii() else re.split(r"(?:^|[ \t])#", line, maxsplit=1)[0]:
            if unicodedata.category(character) in ("Zs", "Cf") and character not in _HARMLESS:
                name = f"{unicodedata.name(character).lower()} (U+{ord(character):04X})"
                raise YamlError(f"remove the {name}, or replace it with a space", number)


class _Composer(yaml.composer.Composer, yaml.resolver.BaseResolver):
    """PyYAML's composer in Python, because the one in C crashes on deep nesting."""

    def __init__(self, data: bytes, merges_first: bool) -> None:
        yaml.composer.Composer.__init__(self)
        yaml.resolver.BaseResolver.__init__(self)
        # etcd's parser is a port of libyaml, so the two accept tabs in the same places.
        parser: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)(data)
        self.check_event, self.peek_event = parser.check_event, parser.peek_event
        self.get_event = parser.get_event
        self._merges_first = merges_first

    def resolve(self, kind: Any, value: Any, implicit: Any) -> str:
        return _PLAIN if kind is yaml.ScalarNode and implicit[0] else TAG + "str"

    def compose_node(self, parent: Any, index: Any) -> Any:
        event = self.peek_event()
        if not isinstance(event, yaml.AliasEvent):
            self.anchors.pop(event.anchor, None)  # YAML allows an anchor to be redefined
        node: Any = super().compose_node(parent, index)
        if node.end_mark is None:
            raise YamlError("an alias refers to the value that contains it", line_of(event))
        return node

    def compose_mapping_node(self, anchor: Any) -> Any:
        mapping = super().compose_mapping_node(anchor)
        if self._merges_first:
            mapping.value.sort(key=lambda pair: not _is_merge(pair[0]))
        found: dict[str, tuple[yaml.Node, yaml.Node]] = {}
        defaults: set[str] = set()  # the merged keys, which may be overridden
        for key, value in mapping.value:
            if not isinstance(key, yaml.ScalarNode):
                raise YamlError("a key must be a name, not a list or a mapping", line_of(key))
            for name, node in _merged(value) if _is_merge(key) else [(key, value)]:
                _, earlier = found.get(name.value.casefold(), (name, node))
                is_free = earlier is node or name.value in defaults or is_null(earlier)
                if not is_free and value_of(earlier) != value_of(node):
                    text = f'the key "{name.value}" has two values; remove one of them'
                    raise YamlError(text, line_of(key))
                if not _is_merge(key):
                    defaults.discard(name.value)
                elif name.value.casefold() not in found:
                    defaults.add(name.value)
                found[name.value.casefold()] = name, node
        mapping.value = list(found.values())
        return mapping


def _is_merge(key: yaml.Node) -> bool:
    return key.value == "<<" and key.tag in (_PLAIN, TAG + "merge")


def _merged(source: yaml.Node) -> list[tuple[yaml.Node, yaml.Node]]:
    mappings = source.value if isinstance(source, yaml.SequenceNode) else [source]
    if not all(isinstance(one, yaml.MappingNode) for one in mappings):
        raise YamlError("<< needs a mapping, or a list of mappings", line_of(source))
    return list({pair[0].value: pair for one in reversed(mappings) for pair in one.value}.values())


def is_null(node: yaml.Node) -> bool:
    """Return whether a node is empty, `~` or `null`."""
    return isinstance(node, yaml.ScalarNode) and value_of(node) is None


def value_of(node: yaml.Node) -> Any:
    """Return a node's value as etcd reads it, which follows neither YAML 1.1 nor 1.2.

    `y` and `on` are booleans; `017`, `0o17` and `8e9` are numbers; `10:20` and dates are strings.
    """
    if isinstance(node, yaml.MappingNode):
        return {key.value: value_of(value) for key, value in node.value}
    if isinstance(node, yaml.SequenceNode):
        return [value_of(item) for item in node.value]
    text, digits = node.value, node.value.replace("_", "")
    if node.tag == TAG + "binary":
        try:
            return base64.b64decode(text).decode(errors="replace")
        except ValueError:
            raise YamlError("a !!binary value must be base64", line_of(node)) from None
    if node.tag not in _INFERRED or text.startswith("_"):
        return text
    for parse in (parse_int, parse_uint):
        with suppress(ValueError):
            return parse(digits)
    if re.fullmatch(_FLOAT, digits) and math.isfinite(float(digits)):
        return float(digits)
    return _KEYWORDS.get(text, text)
