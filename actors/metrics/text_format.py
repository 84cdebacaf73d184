"""Metric families as Prometheus reads them, with numbers as Go writes them.

prometheus_client would do; but it takes 12 us for each of two thousand lines, and clients of this
gateway wait meanwhile. Numbers are spelt as by etcd because the bounds of buckets are labels: "1"
and "1.0" are two series.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from math import isfinite
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from prometheus_client.core import Metric


def text(families: Iterable[Metric | str]) -> str:
    """Return the text of all families; one that is a text already stays as it is."""
    return "".join(_pieces(families))


def _pieces(families: Iterable[Metric | str]) -> Iterator[str]:
    for family in families:
        if isinstance(family, str):
            yield family
            continue
        if not family.samples:
            continue
        name = family.name
        if family.type == "counter":  # named with the `_total` that all but a few have
            name = family.samples[0].name
        yield head(name, family.documentation, family.type)
        for sample in family.samples:
            labels = _labels(tuple(sample.labels.items())) if sample.labels else ""
            yield f"{sample.name}{labels} {number(sample.value)}\n"


def head(name: str, documentation: str, kind: str) -> str:
    """Return the two lines before the samples of a family."""
    return f"# HELP {name} {documentation}\n# TYPE {name} {kind}\n"


@lru_cache(4096)
def _labels(labels: tuple[tuple[str, str], ...]) -> str:
    escaped = (
        (name, value.replace("\\", r"\\").replace("\n", r"\n").replace('"', r"\""))
        for name, value in labels
    )
    return "{" + ",".join(f'{name}="{value}"' for name, value in escaped) + "}"


def number(value: float) -> str:
    """Return a number in the shortest form that reads back the same, with Go's exponents."""
    if -1e6 < value < 1e6 and value == int(value):
        return str(int(value))
    if not isfinite(value):
        return "NaN" if value != value else f"{value:+}".title()
    short = repr(float(value))
    mantissa, _, exponent = short.partition("e")
    if exponent:
        return short
    whole, _, rest = mantissa.lstrip("-").partition(".")
    if len(whole) <= 6:
        return short
    digits = (whole[1:] + rest).rstrip("0")
    sign = "-" if value < 0 else ""
    return f"{sign}{whole[0]}{'.' if digits else ''}{digits}e+{len(whole) - 1:02}"
