"""A pytest plugin that records what the release check keeps of a suite, in `--evidence DIR`.

A failed or interrupted test gets a directory with its report, the command that repeats it, and the
servers' logs, including those that the test deleted. The file PROSE lists the prose that was read.
"""

import os
import re
import shutil
import sys
from collections.abc import Generator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, BinaryIO, Final

import pytest

from tests.support.repeating import repeat_command
from tests.verify.fingerprint import is_prose

PROSE: Final = "prose.txt"


class Evidence:
    def __init__(self, folder: Path, root: Path) -> None:
        self._folder, self._root = folder, root
        self._logs: set[Path] = set()
        self._held: dict[Path, BinaryIO] = {}  # keeps a log readable after its deletion
        self._closing = ExitStack()

    def audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "shutil.rmtree":
            self._hold_logs(Path(os.fsdecode(arguments[0])).absolute())
        elif event == "open":
            name = str(arguments[0])
            if name.endswith((".log", "/log")) and arguments[2] & os.O_WRONLY:
                self._logs.add(Path(name).absolute())
            elif is_prose(name) and not arguments[2] & os.O_WRONLY:  # pytest's cache has a README
                with (self._folder / PROSE).open("a") as prose:
                    prose.write(os.path.relpath(Path(name).resolve(), self._root) + "\n")

    def _hold_logs(self, below: Path) -> None:
        for path in self._logs - self._held.keys():
            if not path.is_relative_to(below):
                continue
            if path.is_file() and not path.is_relative_to(self._folder):
                self._held[path] = self._closing.enter_context(path.open("rb"))
            else:
                self._logs.discard(path)

    def _keep(self, test: str, report: str) -> None:
        folder = self._folder / _file_name(test)
        folder.mkdir(exist_ok=True)
        with (folder / "failure.txt").open("a") as failure:
            failure.write(f"{repeat_command(test)}\n\n{report}\n")
        self._hold_logs(Path("/"))
        for path, log in self._held.items():
            log.seek(0)
            with (folder / _file_name(str(path))).open("wb") as copy:
                shutil.copyfileobj(log, copy)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.failed:
            texts = report.longreprtext, report.capstdout, report.capstderr
            self._keep(report.nodeid, "\n".join(texts))
        return report

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        try:
            return (yield)
        except KeyboardInterrupt:
            self._keep(item.nodeid, "interrupted")
            raise
        finally:
            self._held.clear()
            self._closing.close()


def _file_name(text: str) -> str:
    return re.sub(r"[^\w.]+", "-", text).strip("-")[-200:]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--evidence", type=Path, help="an existing directory for logs of failures")


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Begin before any conftest.py, whose imports may read prose."""
    evidence = Evidence(early_config.known_args_namespace.evidence, early_config.rootpath)
    sys.addaudithook(evidence.audit)
    early_config.pluginmanager.register(evidence)
