"""Reports a file that SQLite could not create for lack of inodes as a full disk.

SQLite says only "unable to open database file", which otherwise means that the data is unusable.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Concatenate, ParamSpec, TypeVar

import apsw

from trouped.storage.fs.inodes import lacks_inodes
from trouped.storage.fs.presence import is_directory

P = ParamSpec("P")
T = TypeVar("T")


def creates_files(function: Callable[Concatenate[Path, P], T]) -> Callable[Concatenate[Path, P], T]:
    """Decorate a function whose first argument is a database file or its directory."""

    @wraps(function)
    def checked(path: Path, /, *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return function(path, *args, **kwargs)
        except Exception as error:
            directory = path if is_directory(path) else path.parent
            cannot_open = isinstance(error.__cause__ or error, apsw.CantOpenError)
            if cannot_open and is_directory(directory) and lacks_inodes(directory):
                raise apsw.FullError(f"the volume of {directory} is out of inodes") from error
            raise

    return checked
