"""Keeps the import names of release 0.1 working, which had no `trouped.` package prefix.

For example, tests written for 0.1 use `from actors.messages import Applied`. This module installs
an import finder that maps such names to the current modules. The finder is last on sys.meta_path,
so a user's own module of the same name always takes precedence.
"""

from __future__ import annotations

import importlib
import sys
import warnings
from collections.abc import Sequence
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

PACKAGES: Final = {
    "actors": ("messages", "json_form"),
    "etcdpb": ("rpc_pb2", "kv_pb2", "auth_pb2", "lock_pb2", "election_pb2", "health_pb2"),
    "pytest_trouped": ("client", "cluster", "faults", "member", "plugin"),
}


class OldNames(MetaPathFinder, Loader):
    """An import finder that resolves a name without the `trouped.` prefix to the real module.

    The old and the new name refer to the same module object, so the module is loaded only once.
    """

    def find_spec(
        self,
        fullname: str,
        path: Sequence[str] | None = None,
        target: ModuleType | None = None,
    ) -> ModuleSpec | None:
        """Return a spec if `fullname` is an import name of release 0.1, and None otherwise."""
        package, _, name = fullname.partition(".")
        if package not in PACKAGES:
            return None
        if not name:
            return ModuleSpec(fullname, self, is_package=True)
        if name in PACKAGES[package] and getattr(sys.modules[package], "__loader__", None) is self:
            new = f"trouped.{fullname}"
            warnings.warn(f"import {new} instead of {fullname}", DeprecationWarning, stacklevel=2)
            return ModuleSpec(fullname, self)
        return None

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        """Return the `trouped.` module that an old import name stands for.

        For an old package name, return None, so that Python creates an empty module as the package.
        """
        if "." not in spec.name:
            return None
        module = importlib.import_module(f"trouped.{spec.name}")
        self._spec = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Restore the real module's `__spec__`.

        The import system has overwritten it with the spec of the old import name.
        """
        if module.__spec__ is not None and "." in module.__spec__.name:
            module.__spec__ = self._spec


def install() -> None:
    """Install the finder for release 0.1's import names, after all other finders."""
    if not any(isinstance(finder, OldNames) for finder in sys.meta_path):
        sys.meta_path.append(OldNames())
