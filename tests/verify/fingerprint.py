"""Identifies the checkout that a saved result belongs to."""

from __future__ import annotations

import hashlib
import subprocess
import sys
from pathlib import Path

from tests.verify import table


def fingerprint(root: Path) -> str:
    """Return a hash of the interpreter and of every file that Git does not ignore.

    Any file may matter, because suites use the test support and run the manual's commands. Only the
    table of results is left out.
    """
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    total = hashlib.sha256(sys.version.encode())
    for name in sorted(subprocess.check_output(command, cwd=root, text=True).split("\0")):
        if (path := root / name).is_file():
            content = table.page_with("").encode() if path == table.PAGE else path.read_bytes()
            total.update(name.encode() + hashlib.sha256(content).digest())
    return total.hexdigest()[:16]
