"""Keeps results between runs."""

from __future__ import annotations

import json
from hashlib import sha256
from pathlib import Path
from typing import Any


class Saved:
    """Maps texts to JSON values, with one file each, so that a run can be interrupted."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory

    def __contains__(self, key: str) -> bool:
        return self._path(key).exists()

    def __getitem__(self, key: str) -> Any:
        return json.loads(self._path(key).read_text()) if key in self else None

    def __setitem__(self, key: str, value: Any) -> None:
        unfinished = self._path(key).with_suffix(".new")
        unfinished.write_text(json.dumps(value))
        unfinished.replace(self._path(key))

    def _path(self, key: str) -> Path:
        return self._directory / sha256(key.encode()).hexdigest()
