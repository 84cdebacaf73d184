"""Exports the health model's findings, so that an alert need not repeat its rules.

A scrape starts a diagnosis of the whole cluster on a thread, and waits briefly for it. If that
takes longer, as it does while a member is frozen, the scrape gets the previous diagnosis and its
age.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import cached_property, partial
from math import inf
from pathlib import Path
from typing import Any, Final

from prometheus_client.core import GaugeMetricFamily, Metric

from trouped.actors.metrics.memory import Loop
from trouped.observe.cluster.members import Members, local_members
from trouped.observe.cluster.overview import overview
from trouped.observe.health.findings import Severity
from trouped.observe.member_view import MemberView

FRESH_SECONDS: Final = 5.0
WAIT_SECONDS: Final = 0.5


class FindingsMetric:
    """Keeps the latest findings for the scrapes of one gateway. Runs on the event loop."""

    def __init__(self, run_dir: Path, loop: Loop, report: Callable[[Exception], object]) -> None:
        """`report` is told of an exception, which fails the diagnosis and nothing else."""
        self._run_dir = run_dir
        self._loop = loop
        self._report = report
        self._findings: list[dict[str, Any]] | None = None
        self._found_at = self._started_at = -inf
        self._is_running = False
        self._waiting: list[Callable[[], None]] = []

    def refresh(self) -> None:
        """Start a diagnosis, unless one is recent."""
        now = time.monotonic()
        if not self._is_running and now >= self._started_at + FRESH_SECONDS:
            threading.Thread(target=self._diagnose, name="findings", daemon=True).start()
            self._is_running, self._started_at = True, now
            self._loop.call_later(WAIT_SECONDS, self._release)

    def when_fresh(self, done: Callable[[], None]) -> None:
        """Call `done` once the diagnosis has ended, or has run for WAIT_SECONDS."""
        if self._is_running and time.monotonic() < self._started_at + WAIT_SECONDS - 0.01:
            self._waiting.append(done)
        else:
            done()

    def families(self) -> Iterator[Metric]:
        """Yield the metrics. Before the first diagnosis they have no series."""
        found = GaugeMetricFamily(
            "trouped_findings",
            "The findings of troupectl doctor about the whole cluster.",
            labels=("kind", "member", "severity"),
        )
        age = GaugeMetricFamily("trouped_findings_age_seconds", "The age of these findings.")
        if self._findings is not None:
            # A healthy cluster has zeros, which tells it from one that has not been diagnosed.
            counts = Counter({("", "", severity.value): 0 for severity in Severity})
            counts.update((one["kind"], one["member"], one["severity"]) for one in self._findings)
            for labels, count in counts.items():
                found.add_metric(labels, count)
            age.add_metric((), round(time.monotonic() - self._found_at, 1))
        yield from (found, age)

    def _finish(self, findings: list[dict[str, Any]] | None) -> None:
        self._findings, self._found_at, self._is_running = findings, time.monotonic(), False
        self._release()

    def _release(self) -> None:
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done()

    # --- on the thread ----------------------------------------------------------------------------

    @cached_property
    def _members(self) -> Members:
        # Only kinds and member names are exported, so the scraper needs no privilege of its own.
        return local_members(MemberView(self._run_dir))

    def _diagnose(self) -> None:
        findings = None
        try:
            findings = overview(self._members)["findings"]
        except Exception as error:  # noqa: BLE001 - a diagnosis changes no state
            self._report(error)
        try:
            self._loop.call_soon_threadsafe(partial(self._finish, findings))
        except RuntimeError:  # the loop is closed, so no scrape is waiting
            return
