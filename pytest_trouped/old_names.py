"""Keeps the import names of release 0.1 working, from before the `trouped.` package prefix.

Tests written for 0.1 use `from actors.messages import Applied`. The finder is last on
sys.meta_path, so a user's own module of the same name always takes precedence.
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
    """Resolves an old import name to the module under its new name, so it is loaded only once."""

    def find_spec(
        self,
        fullname: str,
        path: Sequence[str] | None = None,
        target: ModuleType | None = None,
    ) -> ModuleSpec | None:
        """Return a spec for an old package or module name, or None for any other name."""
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
        """Return the real module, or None for a package, which becomes an empty module."""
        if "." not in spec.name:
            return None
        module = importlib.import_module(f"trouped.{spec.name}")
        self._spec = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Restore the module's own spec, which the import system replaced with the old name's."""
        if module.__spec__ is not None and "." in module.__spec__.name:
            module.__spec__ = self._spec


def install() -> None:
    """Install the finder for the old names, after all other finders."""
    if not any(isinstance(finder, OldNames) for finder in sys.meta_path):
        sys.meta_path.append(OldNames())
