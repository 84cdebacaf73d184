"""Lets trouped's test suite see the Python warnings of the processes that it starts.

Python hides deprecations by default, and `bin/trouped` removes PYTHONWARNINGS. The suite therefore
names a file in an environment variable, and fails a test whose processes write to it.

Each program calls `record_warnings` first. This module is in no layer, and imports none.
"""

from __future__ import annotations

import os
import warnings
from typing import Any, Final

VARIABLE: Final = "TROUPED_TEST_WARNINGS_FILE"


def record_warnings() -> None:
    """If VARIABLE is set, append this process's warnings to that file, and those of its forks.

    These are the warnings that Python would print, and the deprecations that trouped's code causes.
    """
    if not (path := os.environ.get(VARIABLE)):
        return

    def append(message: Any, category: type[Warning], filename: str, lineno: int, *_: Any) -> None:
        with open(path, "a") as file:
            file.write(warnings.formatwarning(message, category, filename, lineno))

    warnings.showwarning = append  # type: ignore[assignment]
    for deprecation in (DeprecationWarning, PendingDeprecationWarning):
        warnings.filterwarnings("default", category=deprecation, module=r"trouped\.")
