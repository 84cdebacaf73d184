"""Averages of recent durations. The caller supplies the time."""

from __future__ import annotations

from collections import deque
from typing import Final

TRIMMED_FROM: Final = 12
"""From this many samples on, a mean leaves out the longest one, which may be a single hiccup."""
UNANSWERED_MAX: Final = 256


class RecentMean:
    """The mean of the samples of the last seconds. Unlike a median, it shows lost packets."""

    def __init__(self, window_seconds: float) -> None:
        self._window_seconds = window_seconds
        self._times: deque[float] = deque()
        self._samples: deque[float] = deque()

    def add(self, seconds: float, now: float) -> None:
        """Record a sample."""
        self._expire(now)
        self._times.append(now)
        self._samples.append(seconds)

    def mean(self, now: float) -> float:
        """Return the mean, or 0.0 without samples."""
        self._expire(now)
        samples = self._samples
        if len(samples) >= TRIMMED_FROM:
            return (sum(samples) - max(samples)) / (len(samples) - 1)
        return sum(samples) / len(samples) if samples else 0.0

    def _expire(self, now: float) -> None:
        while self._times and self._times[0] < now - self._window_seconds:
            self._times.popleft()
            self._samples.popleft()


class RoundTrips:
    """Times the reports to one peer, which echoes the time at which each was sent."""

    def __init__(self, window_seconds: float) -> None:
        self._answered = RecentMean(window_seconds)
        self._unanswered: deque[float] = deque(maxlen=UNANSWERED_MAX)

    def sent(self, now: float) -> None:
        """Record a report."""
        self._unanswered.append(now)

    def echoed(self, sent_at: float, now: float) -> None:
        """Record an echo. A lost report counts until this one, as a retransmitted message would."""
        while self._unanswered and self._unanswered[0] <= sent_at:
            self._answered.add(now - self._unanswered.popleft(), now)

    def seconds(self, now: float) -> float:
        """Return the mean round trip, or the age of an unanswered report if that is more."""
        waited = now - self._unanswered[0] if self._unanswered else 0.0
        return max(self._answered.mean(now), waited)
