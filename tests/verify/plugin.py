"""The pytest plugin of the release check and the search, which records outcomes in `--evidence`.

A failed or interrupted test gets a directory there with its report, the command that repeats it,
and the servers' logs, including those that the test deleted.
"""

import json
import os
import re
import shutil
import sys
import time
from collections import defaultdict
from collections.abc import Generator
from contextlib import ExitStack
from itertools import groupby, pairwise
from math import inf
from pathlib import Path
from random import Random
from typing import Any, BinaryIO, Final

import pytest

from tests.support.admission import turn
from tests.support.repeating import SEED, repeat_command

OUTCOMES: Final = "outcomes.jsonl"


class Evidence:
    def __init__(self, folder: Path) -> None:
        self._folder = folder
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

    def _hold_logs(self, below: Path) -> None:
        for path in self._logs - self._held.keys():
            if not path.is_relative_to(below):
                continue
            if path.is_file() and not path.is_relative_to(self._folder):
                self._held[path] = self._closing.enter_context(path.open("rb"))
            else:
                self._logs.discard(path)

    def _note(self, outcome: str, text: str) -> None:
        with (self._folder / OUTCOMES).open("a") as outcomes:
            outcomes.write(json.dumps([outcome, text]) + "\n")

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
            self._note("failed", repeat_command(report.nodeid))
        elif report.skipped:
            self._note("skipped", report.longrepr[2].removeprefix("Skipped: "))
        elif report.when == "call":
            self._note("passed", report.nodeid)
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


def read_outcomes(path: Path) -> tuple[int, list[str], list[str]]:
    """Return the number of passes, the commands that repeat failures, and the reasons of skips."""
    texts = defaultdict(list)
    for outcome, text in map(json.loads, path.read_text().splitlines()):
        texts[outcome].append(text)
    return len(texts["passed"]), list(dict.fromkeys(texts["failed"])), texts["skipped"]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--evidence", type=Path, help="an existing directory for logs of failures")
    parser.addoption("--turns", type=Path, help="shared by the processes that `alone` tests pause")
    parser.addoption("--until", type=float, help="begin no test after this time.monotonic()")


def pytest_configure(config: pytest.Config) -> None:
    evidence = Evidence(config.option.evidence)
    sys.addaudithook(evidence.audit)
    config.pluginmanager.register(evidence)


def pytest_runtestloop(session: pytest.Session) -> bool:
    """Run the tests until the time is up, with each function's cases in an order of the seed's."""
    if session.testsfailed:
        raise session.Interrupted("errors during collection")
    until, tests = session.config.option.until, []
    for _, group in groupby(session.items, lambda test: (test.path, test.originalname)):
        cases = list(group)
        tests += cases if until == inf else Random(SEED).sample(cases, len(cases))
    for test, following in pairwise([*tests, None]):
        with turn(test, session.config.option.turns):
            test.ihook.pytest_runtest_protocol(item=test, nextitem=following)
        if time.monotonic() >= until:
            break
    return True
