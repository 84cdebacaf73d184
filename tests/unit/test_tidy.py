"""Non-functional properties of the code itself (after TigerBeetle's tidy.zig)."""

from __future__ import annotations

import ast
import re
import subprocess
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Final

import pytest

ROOT = Path(__file__).parents[2]
PACKAGES = (
    "raft", "kv", "storage", "transport", "api", "actors", "supervisor", "observe",
    "base", "net", "proxy", "scenario", "cli", "pytest_trouped", "benchmarks", "tests",
)  # fmt: skip
FUNCTION_LINES_MAX = 60
# This limit only finds files that have grown out of hand. Split by responsibility, not by length.
FILE_LINES_MAX = 1000
# These packages are pure: they use no clock, randomness or I/O.
PURE = ("base", "raft", "kv")
BANNED_IN_PURE: Final = frozenset(
    {
        "apsw", "asyncio", "datetime", "io", "logging", "multiprocessing", "ngh2", "os",
        "pathlib", "pykka", "random", "secrets", "select", "selectors", "shutil", "signal",
        "socket", "subprocess", "sys", "tempfile", "threading", "time", "uuid", "zmq",
    }
)  # fmt: skip
CALLS_BANNED_IN_PURE: Final = frozenset({"open", "print", "input", "eval", "exec"})
SOLE_IMPORTERS: Final = {"apsw": {"storage"}, "ngh2": {"net"}, "zmq": {"transport", "actors"}}
LAYERS: Final = (
    {"base", "etcdpb"},
    {"raft"},
    {"kv"},
    {"net"},
    {"api", "storage", "transport"},
    {"observe"},
    {"actors"},
    {"supervisor"},
    {"proxy"},
    {"scenario"},
    {"cli"},
    {"pytest_trouped"},
)
VAGUE_NAMES: Final = {"utils", "util", "helpers", "helper", "common", "misc"}
# Paths on a developer's machine, which mean nothing elsewhere.
PRIVATE_PATH: Final = re.compile(r"(?<![\w./-])/(?:work|home|Users)/\w|(?<![\w./-])/tmp/[a-z]\w+/")
TEXT_SUFFIXES: Final = frozenset(
    {"", ".py", ".md", ".toml", ".cfg", ".yaml", ".yml", ".mk", ".service", ".proto", ".json"}
)


def rank(package: str) -> int:
    return next((n for n, layer in enumerate(LAYERS) if package in layer), -1)


def _first(module: str) -> str:
    """Return `storage` of `trouped.storage.wal.log`, and `os` of `os.path`."""
    return module.removeprefix("trouped.").partition(".")[0]


def imports(node: ast.AST) -> set[str]:
    """Return the packages an import statement names, ours by what comes after `trouped`."""
    if isinstance(node, ast.Import):
        return {_first(alias.name) for alias in node.names}
    if isinstance(node, ast.ImportFrom):
        return {_first(node.module or "")}
    return set()


def faults_of_imports(name: str, node: ast.AST) -> list[str]:
    package, found = name.partition("/")[0], []
    line: int = getattr(node, "lineno", 0)
    for imported in sorted(imports(node)):
        if package in PURE and imported in BANNED_IN_PURE:
            found.append(f"{name}:{line}: {package} is pure, but imports {imported}")
        owners = SOLE_IMPORTERS.get(imported)
        if owners and package not in owners | {"tests", "benchmarks"} and rank(package) >= 0:
            found.append(f"{name}:{line}: only {', '.join(owners)} may import {imported}")
        if 0 <= rank(package) < rank(imported) or (
            rank(package) == rank(imported) >= 0 and package != imported
        ):
            found.append(f"{name}:{line}: imports go down, not from {package} to {imported}")
    return found


def faults_of(name: str, source: str) -> list[str]:
    """Return what is wrong with a file (`name` is its path in the tree)."""
    tree, found = ast.parse(source), []
    if (lines := source.count("\n")) > FILE_LINES_MAX:
        found.append(f"{name}: {lines} lines, at most {FILE_LINES_MAX}")
    if source.strip() and ast.get_docstring(tree) is None:
        found.append(f"{name}:1: module has no docstring")
    if Path(name).stem in VAGUE_NAMES:
        found.append(f"{name}: says nothing about what it holds")
    for number, line in enumerate(source.splitlines(), 1):
        if re.search(r"# (type: ignore(?!\[)|noqa(?!: ))", line):
            found.append(f"{name}:{number}: an exemption names its rule")
    pure = name.partition("/")[0] in PURE
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            length = (node.end_lineno or node.lineno) - node.lineno + 1
            if length > FUNCTION_LINES_MAX:
                found.append(f"{name}:{node.lineno}: {node.name} has {length} lines")
        if isinstance(node, ast.ClassDef) and _is_misnamed_error(node):
            found.append(f"{name}:{node.lineno}: errors end in Error, not {node.name}")
        called = node.func if isinstance(node, ast.Call) else None
        if pure and isinstance(called, ast.Name) and called.id in CALLS_BANNED_IN_PURE:
            found.append(f"{name}:{called.lineno}: pure, but calls {called.id}")
        if isinstance(node, ast.Import | ast.ImportFrom):
            found += faults_of_imports(name, node)
    return found


def _is_misnamed_error(node: ast.ClassDef) -> bool:
    """Whether a class derives from an error but isn't called one (control flow aside)."""
    bases = {base.id for base in node.bases if isinstance(base, ast.Name)}
    raised = {base for base in bases if base == "Exception" or base.endswith("Error")}
    return bool(raised) and not node.name.endswith(("Error", "Requested"))


@pytest.mark.parametrize(
    "package",  # the linter checks most of this sooner
    [pytest.param(name, marks=() if name in PURE else pytest.mark.long) for name in PACKAGES],
)
def test_files_are_tidy(package: str) -> None:
    found: list[str] = []
    for path in sorted((ROOT / package).rglob("*.py")):
        found += faults_of(str(path.relative_to(ROOT)), path.read_text())

    assert not found, "\n".join(found)


@pytest.mark.long
def test_no_import_cycles() -> None:
    """Imports inside functions and under TYPE_CHECKING count too."""
    paths = [path for name in PACKAGES if rank(name) >= 0 for path in (ROOT / name).rglob("*.py")]
    modules = {".".join(("trouped", *p.relative_to(ROOT).with_suffix("").parts)): p for p in paths}
    graph: dict[str, set[str]] = {}
    for module, path in modules.items():
        named = {
            name
            for node in ast.walk(ast.parse(path.read_text()))
            if isinstance(node, ast.ImportFrom)
            for name in (node.module, *(f"{node.module}.{alias.name}" for alias in node.names))
        }
        graph[module] = modules.keys() & named

    assert len(list(TopologicalSorter(graph).static_order())) == len(modules)  # or CycleError


def test_no_test_module_is_imported() -> None:
    """Shared test code belongs in tests/support."""
    imported = re.compile(r"^\s*(from|import) tests[\w.]*(\.| import )test_", re.M)

    assert [p for p in (ROOT / "tests").rglob("*.py") if imported.search(p.read_text())] == []


@pytest.mark.e2e
def test_no_file_names_a_private_folder() -> None:
    listed = subprocess.run(
        ["git", "ls-files"], cwd=ROOT, capture_output=True, text=True, check=False
    )
    if listed.returncode:
        pytest.skip("not a checkout")
    found = []
    for name in listed.stdout.splitlines():
        path = ROOT / name
        if path.suffix in TEXT_SUFFIXES and path.is_file() and path != Path(__file__):
            text = path.read_text()
            for number, line in enumerate(
                text.splitlines() if PRIVATE_PATH.search(text) else (), 1
            ):
                if PRIVATE_PATH.search(line):
                    found.append(f"{name}:{number}: {line.strip()}")
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("name", "source", "fault"),
    [
        ("kv/a.py", '"""D."""\nimport time\n', "pure"),
        ("raft/a.py", '"""D."""\nopen("x")\n', "calls open"),
        ("kv/a.py", '"""D."""\nimport trouped.actors\n', "imports go down"),
        ("api/a.py", '"""D."""\nfrom trouped.storage.wal.log import Wal\n', "imports go down"),
        ("kv/a.py", '"""D."""\nimport apsw\n', "only storage"),
        ("api/a.py", "import json\n", "no docstring"),
        ("api/utils.py", '"""D."""\n', "says nothing"),
        ("api/a.py", '"""D."""\nclass Oops(Exception): ...\n', "errors end in Error"),
        ("api/a.py", '"""D."""\nx = 1  # type' + ": ignore\n", "names its rule"),
        ("api/a.py", '"""D."""\n' + "x = 1\n" * 1001, "1002 lines"),
        ("api/a.py", '"""D."""\ndef f():\n' + " x = 1\n" * 60, "f has 61 lines"),
    ],
)
def test_what_is_untidy_is_found(name: str, source: str, fault: str) -> None:
    assert any(fault in found for found in faults_of(name, source))
