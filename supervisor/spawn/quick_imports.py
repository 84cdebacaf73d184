"""Loads modules with fewer steps than Python takes: a member has five hundred.

Python looks at a folder's time for every module, builds the name of its cached code anew, and opens
it through layers that can do more. Here folders are listed once, and the cached code is read as it
is if it is that of the source. Whatever is not a plain source file in a plain folder is left to
Python: extension modules, namespaces, archives, code that is not cached yet.

Between `begin` and `end` nobody may add modules to folders that were looked at.
"""

from __future__ import annotations

import _imp
import marshal
import os
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import MAGIC_NUMBER
from types import CodeType

_BY_TIME = MAGIC_NUMBER + bytes(4)
"""How cached code begins that is valid for a source's time and size; those two follow."""
_CACHED = f".{sys.implementation.cache_tag}.pyc"
_OTHER_KINDS = (".so", ".pyc")


class _Loader(SourceFileLoader):
    cached: str

    def get_code(self, fullname: str) -> CodeType | None:
        """Return the code of a module, from the cache if that is up to date."""
        try:
            source = os.stat(self.path)
            descriptor = os.open(self.cached, os.O_RDONLY | os.O_CLOEXEC)
            try:
                data = os.read(descriptor, os.fstat(descriptor).st_size)
            finally:
                os.close(descriptor)
        except OSError:
            return super().get_code(fullname)
        stamp = (int(source.st_mtime) & 0xFFFFFFFF) | (source.st_size & 0xFFFFFFFF) << 32
        if data[:16] != _BY_TIME + stamp.to_bytes(8, "little"):
            return super().get_code(fullname)
        code: CodeType = marshal.loads(memoryview(data)[16:])
        # As importlib does: it may have been compiled elsewhere.
        _imp._fix_co_filename(code, self.path)  # type: ignore[attr-defined]
        return code


class _Finder:
    def __init__(self) -> None:
        self._folders: dict[str, frozenset[str] | None] = {}

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: object = None
    ) -> ModuleSpec | None:
        """Return where a module is; None leaves it to the next finder."""
        if name in sys.builtin_module_names:  # those come first for Python too
            return None
        tail = name.rpartition(".")[2]
        for folder in sys.path if path is None else path:
            if folder not in self._folders:
                self._folders[folder] = _listed(folder)
            names = self._folders[folder]
            if names is None or f"{tail}." in names:
                return None
            if tail in names:
                inner = f"{folder}/{tail}"
                if not os.path.exists(f"{inner}/__init__.py"):
                    return None
                return _spec(name, inner, "__init__", [inner])
            if f"{tail}.py" in names:
                return _spec(name, folder, tail, None)
        return None


def _listed(folder: str) -> frozenset[str] | None:
    """Return the names in a folder, and `name.` for modules that are no source; None: no folder."""
    try:
        names = os.listdir(folder)
    except FileNotFoundError:
        return frozenset()
    except OSError:
        return None
    others = [f"{name.partition('.')[0]}." for name in names if name.endswith(_OTHER_KINDS)]
    return frozenset(names + others)


def _spec(name: str, folder: str, stem: str, inner: list[str] | None) -> ModuleSpec | None:
    path = f"{folder}/{stem}.py"
    loader = _Loader(name, path)
    spec = ModuleSpec(name, loader, origin=path)
    spec.has_location = True
    spec.submodule_search_locations = inner
    spec.cached = loader.cached = f"{folder}/__pycache__/{stem}{_CACHED}"
    return spec


def begin() -> None:
    """Load modules quickly from now on."""
    if PathFinder in sys.meta_path and sys.pycache_prefix is None:
        sys.meta_path.insert(0, _Finder())


def end() -> None:
    """Leave it to Python again."""
    sys.meta_path[:] = [finder for finder in sys.meta_path if not isinstance(finder, _Finder)]
