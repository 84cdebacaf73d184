"""What the benchmarks share: their options, the two servers, and a way to fill a member."""

from __future__ import annotations

import argparse
import math
import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final

from benchmarks.generator import Options, load
from benchmarks.members import Member, MemberError, Server

FILL_IN_FLIGHT: Final = 200


def parser(description: str | None) -> argparse.ArgumentParser:
    """Return an argument parser with the options that all benchmarks share."""
    options = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = options.add_argument
    add(
        *("--trouped", "--subject"),
        dest="subject",
        metavar="PROGRAM",
        default="trouped",
        help="name or path of the server under test",
    )
    add(
        *("--etcd", "--reference"),
        dest="reference",
        metavar="PROGRAM",
        default=os.environ.get("ETCD_3_7") or "etcd",
        help="name or path of the server to compare with ($ETCD_3_7, or else the installed etcd)",
    )
    add("--directory", type=Path, help="parent of the data directories (one file system)")
    add("--quick", action="store_true", help="a short smoke run, not a measurement")
    add("--no-docs", action="store_true", help="print the table, write no file")
    return options


def positive(kind: Callable[[str], float]) -> Callable[[str], float]:
    """Return an argparse type that accepts the finite numbers of `kind` that are above 0."""

    def positive_number(text: str) -> float:
        if not 0 < kind(text) < math.inf:
            raise ValueError(text)
        return kind(text)

    return positive_number


def servers(options: argparse.Namespace) -> list[Server]:
    """Return the server under test and the reference server. Exits if a program is missing.

    If the programs have the same name, the reference server gets a different label.
    """
    try:
        subject, reference = Server.named(options.subject), Server.named(options.reference)
    except MemberError as error:
        raise SystemExit(str(error)) from None
    if subject.label == reference.label:
        reference = replace(reference, label=f"{reference.label} again")
    return [subject, reference]


def fill(member: Member, keys: int, op: str = "fill") -> float:
    """Put `keys` keys, each once, and return the puts per second.

    Raises GeneratorError if a put failed.
    """
    options = Options(op=op, in_flight=FILL_IN_FLIGHT, count=keys, keys=keys)
    return load(member.endpoint, options).ops_per_second
