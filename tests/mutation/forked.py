"""Runs collected tests in a forked process, which may change code, hang or crash."""

from __future__ import annotations

import json
import os
import resource
import signal
import tempfile
import traceback
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

MEMORY_BYTES = 4 << 30
BLOCKED_SECONDS = 120


def in_child(generator: Iterator[Any]) -> list[Any]:
    """Run a generator in a child process. Return what it yielded until it ended or hit a limit."""
    with tempfile.TemporaryFile("w+") as file:
        if (pid := os.fork()) == 0:
            try:
                resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))
                for value in generator:
                    file.write(json.dumps(value) + "\n")
                    file.flush()
                os._exit(0)
            finally:
                traceback.print_exc()
                os._exit(1)
        if os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) > 0:
            raise RuntimeError("the child process failed outside a test; see its traceback")
        file.seek(0)
        return [json.loads(line) for line in file]


def run(tests: Sequence[pytest.Item], cpu_limits_seconds: Sequence[float]) -> Iterator[bool]:
    """Yield whether each test passes. A test that exceeds its limit ends the process."""
    for test, following, limit in zip_longest(tests, tests[1:], cpu_limits_seconds):
        signal.setitimer(signal.ITIMER_PROF, limit)
        signal.alarm(BLOCKED_SECONDS)
        test.repr_failure = lambda *_: "failed"  # a traceback costs more than most tests
        reports = runtestprotocol(test, log=False, nextitem=following)
        yield not any(report.failed for report in reports)
