"""The fast importer loads the same, up-to-date modules as Python's own importer."""

from __future__ import annotations

import importlib
import importlib.util
import os
import py_compile
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from trouped.supervisor.spawn import quick_imports

NAMES = ("quick_one", "quick_pack", "quick_pack.inner", "quick_space", "quick_space.deep")


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    monkeypatch.setattr(sys, "pycache_prefix", None)
    monkeypatch.setattr(sys, "path", [str(tmp_path / "missing"), str(tmp_path), *sys.path])
    for place in ("quick_one.py", "quick_pack/__init__.py", "quick_pack/inner.py"):
        (tmp_path / place).parent.mkdir(exist_ok=True)
        (tmp_path / place).write_text("value = 1\n")
    (tmp_path / "quick_space").mkdir()
    (tmp_path / "quick_space" / "deep.py").write_text("value = 1\n")
    yield tmp_path
    quick_imports.end()
    _forget()


def _forget() -> None:
    for name in NAMES:
        sys.modules.pop(name, None)
    importlib.invalidate_caches()


def described(name: str) -> tuple[object, ...]:
    module = importlib.import_module(name)
    spec = module.__spec__
    assert spec is not None
    names = (module.__file__, vars(module).get("__cached__"), module.__package__)
    return *names, list(vars(module).get("__path__", ())), spec.origin, spec.has_location


def test_module_attributes_match_the_standard_importer() -> None:
    expected = {name: described(name) for name in NAMES}
    _forget()

    quick_imports.begin()

    assert {name: described(name) for name in NAMES} == expected
    assert type(sys.modules["quick_one"].__loader__).__module__ == quick_imports.__name__


def test_tracebacks_name_the_source_wherever_it_was_compiled(folder: Path) -> None:
    source = folder / "quick_one.py"
    source.write_text("def one(): ...\n")
    cached = importlib.util.cache_from_source(str(source))
    py_compile.compile(str(source), cached, dfile="/elsewhere/quick_one.py")

    quick_imports.begin()

    assert importlib.import_module("quick_one").one.__code__.co_filename == str(source)


def test_stale_bytecode_is_not_used(folder: Path) -> None:
    importlib.import_module("quick_one")
    source = folder / "quick_one.py"
    source.write_text("value = 2\n")
    os.utime(source, (1, 1))
    _forget()

    quick_imports.begin()

    assert importlib.import_module("quick_one").value == 2


def test_sourceless_module_is_left_to_python(folder: Path) -> None:
    importlib.import_module("quick_one")
    (folder / "__pycache__" / f"quick_one.{sys.implementation.cache_tag}.pyc").rename(
        folder / "quick_one.pyc"
    )
    (folder / "quick_one.py").unlink()
    _forget()

    quick_imports.begin()

    assert importlib.import_module("quick_one").value == 1
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("quick_none")
