"""Runs storage/archive/snapshot_program.py when a full snapshot is due, and retries it."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

from trouped.actors.metrics.layout import ArchiverMetric
from trouped.actors.runtime.base import Actor
from trouped.storage.archive.changes import now_ms
from trouped.storage.archive.segment import Header
from trouped.storage.archive.writer import ArchiveWriter

PROGRAM: Final = "trouped.storage.archive.snapshot_program"
RETRY_SECONDS_MIN: Final = 1.0
RETRY_SECONDS_MAX: Final = 300.0
STOP_SECONDS: Final = 1.0


class SnapshotJob:
    """At most one child process that uploads a snapshot."""

    def __init__(self, actor: Actor, directory: Path) -> None:
        self._actor = actor
        self._config = actor.context.config
        self._directory = directory
        self._process: subprocess.Popen[str] | None = None
        self._chain = 0
        self._retry_at = 0.0
        self._retry_seconds = RETRY_SECONDS_MIN

    @property
    def running(self) -> bool:
        """Whether a snapshot is being made."""
        return self._process is not None

    def poll(self, writer: ArchiveWriter) -> None:
        """Collect a finished snapshot, and start one if the chain has none or only an old one."""
        head = writer.head
        if head is None:
            return
        if self._process is not None and self._process.poll() is not None:
            time_ms = self._collect(self._process)
            if self._chain == head.chain:
                writer.snapshot_ms = max(writer.snapshot_ms, time_ms)
        self._actor.metric(ArchiverMetric.SNAPSHOT_MS, writer.snapshot_ms)
        due_ms = writer.snapshot_ms + 1000 * self._config.backup_snapshot_interval_seconds
        is_due = not writer.snapshot_ms or now_ms() >= due_ms
        if self._process is None and is_due and time.monotonic() >= self._retry_at:
            self._start(head)

    def stop(self) -> None:
        """End the child process, if there is one."""
        process, self._process = self._process, None
        if process is not None:
            process.terminate()
            try:
                process.communicate(timeout=STOP_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                process.communicate()

    def _start(self, head: Header) -> None:
        retention_ms = round(1000 * self._config.backup_retention_seconds)
        numbers = (os.getpid(), head.sequence, head.time_ms, retention_ms)
        arguments = (self._config.backup_url, self._directory, *numbers)
        self._chain = head.chain
        try:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", PROGRAM, *map(str, arguments)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                errors="replace",
                start_new_session=True,  # with autogroups, niceness counts only within a session
            )
        except OSError as error:
            self._failed("failed to archive a snapshot", str(error))

    def _collect(self, process: subprocess.Popen[str]) -> int:
        """Log the outcome, and return the snapshot's time; 0 if none was stored."""
        self._process = None
        output, errors = process.communicate()
        reason = errors.strip().rpartition("\n")[2] or "its process was killed"
        if not output:
            self._failed("failed to archive a snapshot", reason)
            return 0
        self._retry_seconds = RETRY_SECONDS_MIN
        self._actor.log.info("archived a snapshot", chain=self._chain)
        if process.returncode:
            self._failed("failed to delete expired backups", reason)
        return int(output)

    def _failed(self, message: str, reason: str) -> None:
        self._actor.count(ArchiverMetric.FAILURES)
        self._actor.log.warning(message, error=reason)
        self._retry_at = time.monotonic() + self._retry_seconds
        self._retry_seconds = min(RETRY_SECONDS_MAX, 2 * self._retry_seconds)
