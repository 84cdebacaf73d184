"""Shared by the tests of settings as etcd and other test modules."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

DATA: Final = Path(__file__).parents[2] / "testdata" / "settings"


def cases(name: str) -> Iterator[dict[str, Any]]:
    """Yield the cases of a file: what was given, and etcd's answer."""
    for line in (DATA / name).read_text().splitlines():
        yield json.loads(line)
