"""An optimisation that shortens startup: a faster importer for a member's 500 or so modules.

For every module, Python's importer checks the directory's mtime, computes the path of the cached
bytecode, and opens it through several general-purpose layers. This importer lists each directory
once and reads the cached bytecode directly if it matches the source. Everything except plain source
files in plain directories is left to Python: extension modules, namespace packages, archives, and
code that is not cached yet.

Between `begin` and `end`, no modules may be added to directories that have already been listed.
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
"""The header of a timestamp-validated .pyc file. The source's mtime and size follow it."""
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
        # As importlib does, because the code may have been compiled at another path.
        _imp._fix_co_filename(code, self.path)  # type: ignore[attr-defined]
        return code


class _Finder:
    def __init__(self) -> None:
        self._listings: dict[str, frozenset[str] | None] = {}

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: object = None
    ) -> ModuleSpec | None:
        """Return the module's spec, or None to defer to the next finder."""
        if name in sys.builtin_module_names:  # built-in modules take precedence, as usual
            return None
        tail = name.rpartition(".")[2]
        for directory in sys.path if path is None else path:
            if directory not in self._listings:
                self._listings[directory] = _listed(directory)
            names = self._listings[directory]
            if names is None or f"{tail}." in names:
                return None
            if tail in names:
                inner = f"{directory}/{tail}"
                if not os.path.exists(f"{inner}/__init__.py"):
                    return None
                return _spec(name, inner, "__init__", [inner])
            if f"{tail}.py" in names:
                return _spec(name, directory, tail, None)
        return None


def _listed(directory: str) -> frozenset[str] | None:
    """Return the file names in a directory, or None if the directory cannot be listed.

    If the directory has a module `foo` as a .so or .pyc file, the result also contains the extra
    entry "foo.". That entry tells the fast importer to leave `foo` to Python's own importer.
    """
    try:
        names = os.listdir(directory)
    except FileNotFoundError:
        return frozenset()
    except OSError:
        return None
    others = [f"{name.partition('.')[0]}." for name in names if name.endswith(_OTHER_KINDS)]
    return frozenset(names + others)


def _spec(name: str, directory: str, stem: str, inner: list[str] | None) -> ModuleSpec | None:
    path = f"{directory}/{stem}.py"
    loader = _Loader(name, path)
    spec = ModuleSpec(name, loader, origin=path)
    spec.has_location = True
    spec.submodule_search_locations = inner
    spec.cached = loader.cached = f"{directory}/__pycache__/{stem}{_CACHED}"
    return spec


def begin() -> None:
    """Install the fast importer."""
    if PathFinder in sys.meta_path and sys.pycache_prefix is None:
        sys.meta_path.insert(0, _Finder())


def end() -> None:
    """Remove the fast importer."""
    sys.meta_path[:] = [finder for finder in sys.meta_path if not isinstance(finder, _Finder)]
