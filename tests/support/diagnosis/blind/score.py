"""Decides whether a fault harmed clients, and whether `doctor` was right. The fault is at time 0.

- A client is *harmed* if a request fails, or if ten requests in a row, without their slowest, take
  ten times as long as before the fault.
- The harm is *detected* if a report has a warning or a critical finding within 15 s. A finding that
  was there before the fault does not count.
- From then on, the first such finding of every report is scored, and one mistake marks the trial.
- It must name the *right member*. If a single link is disturbed, either end is right.
- It has a *wrong cause* if it blames a resource or an actor that the fault did not touch. A finding
  that only describes symptoms is not wrong.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from statistics import fmean
from typing import Any, Final, NamedTuple

from tests.support.diagnosis.blind.clients import Sample
from tests.support.diagnosis.blind.faults import FILE_CALLS, LINKS, SOCKET_CALLS, Fault

DETECTED_SECONDS: Final = 15.0
SLOWER: Final = 10
IN_A_ROW: Final = 10
WRONG_MEMBER_PERCENT: Final = 10
WRONG_CAUSE_PERCENT: Final = 5
SYMPTOMS: Final = re.compile(
    "requests-.*|probe-fails|endpoint-fails|watchers-slow|figures-missing|no-leader|leader-changes"
    "|connections-rejected|member-(unreachable|lagging|stopping|starting)"
)
ACTOR_KINDS: Final = re.compile("actor-.*|crash-loop")
ACTORS: Final = re.compile("raft.node|applier|gateway|transport|snapshotter|lessor|compactor")
NETWORK_KINDS: Final = "link-.*|member-isolated"
Json = dict[str, Any]


@dataclass
class Trial:
    """Everything that was observed in one trial."""

    seed: int
    fault: Fault
    samples: dict[str, list[Sample]] = field(default_factory=dict)
    """By member and operation: "m1 put"."""
    reports: list[Json] = field(default_factory=list)
    """The first is from before the fault. Each has `at`, when it was printed, and its `inputs`."""
    defect: str = ""
    """What went wrong apart from the diagnosis, such as a lost write."""


class Harm(NamedTuple):
    """When the request began that showed the harm, and what it showed."""

    at: float
    text: str


def first_harm(trial: Trial) -> Harm | None:
    return min((one for each in trial.samples.items() for one in _harms(*each)), default=None)


def _harms(client: str, samples: list[Sample]) -> Iterator[Harm]:
    usual = fmean(one.seconds for one in samples if one.began + one.seconds < 0)
    recent: list[float] = []
    for began, seconds, error in samples:
        if began + seconds < 0:
            continue
        recent = [*recent, seconds][-IN_A_ROW:]
        mean = (sum(recent) - max(recent)) / (IN_A_ROW - 1)
        if error or mean >= SLOWER * usual:
            text = error[:60] or f"{usual * 1000:.0f} ms, then {fmean(recent) * 1000:.0f} ms"
            yield Harm(max(began, 0), f"{client}: {text}")


def first_findings(trial: Trial, harm: Harm) -> list[tuple[float, Json]]:
    """Return each report's first new finding, with the time since the harm."""
    before, found = _earlier(trial), []
    for report in trial.reports[1:]:
        new = [one for one in _troubles(report) if (one["kind"], one["member"]) not in before]
        if new and report["at"] >= harm.at:
            found.append((report["at"] - harm.at, new[0]))
    return found


def _earlier(trial: Trial) -> set[tuple[str, str]]:
    return {(one["kind"], one["member"]) for first in trial.reports[:1] for one in _troubles(first)}


def _troubles(report: Json) -> list[Json]:
    return [finding for finding in report["findings"] if finding["severity"] != "info"]


def is_wrong_cause(fault: Fault, finding: Json) -> bool:
    kind = finding["kind"]
    if not (SYMPTOMS.fullmatch(kind) or ACTOR_KINDS.fullmatch(kind)):
        return not re.fullmatch(_true_kinds(fault), kind)
    if fault.kind in LINKS:
        return bool(ACTOR_KINDS.fullmatch(kind))
    blamed = {name.replace(" ", "-") for name in ACTORS.findall(finding["cause"])}
    return bool(fault.process and blamed) and fault.process.removesuffix("-0") not in blamed


def _true_kinds(fault: Fault) -> str:
    """Return a pattern for the kinds of finding that name the resource which a fault touches."""
    talks_to_peers = fault.process in ("raft-node", "transport") and fault.calls in SOCKET_CALLS
    if fault.kind in LINKS or talks_to_peers:
        return NETWORK_KINDS
    if fault.error == "ENOSPC":
        return "disk-(errors|full)"
    if fault.calls in FILE_CALLS:
        return "disk-errors" if fault.error else "disk-(slow|hung)"
    limits = {"cpu": "cpu-.*", "memory": ".*memory.*", "file-size": "disk-errors"}
    return limits.get(fault.kind, "")


def marks(trial: Trial) -> list[str]:
    """Return "harmless", "right", "undetected", or "wrong member", "wrong cause" or both."""
    if (harm := first_harm(trial)) is None:
        return ["harmless"]
    found = first_findings(trial, harm)
    if not any(seconds <= DETECTED_SECONDS for seconds, _ in found):
        return ["undetected"]
    ends = [f"m{end + 1}" for end in (trial.fault.member, trial.fault.peer) if end is not None]
    mistakes = {
        "wrong member": any(finding["member"] not in ends for _, finding in found),
        "wrong cause": any(is_wrong_cause(trial.fault, finding) for _, finding in found),
    }
    return [mark for mark, is_made in mistakes.items() if is_made] or ["right"]


def describe(trial: Trial) -> str:
    lines = [f"{trial.seed} {', '.join(marks(trial)).upper()}: {trial.fault}"]
    lines += [f"before the fault, {kind} [{member}]" for kind, member in sorted(_earlier(trial))]
    if harm := first_harm(trial):
        lines.append(f"at {harm.at:.1f} s, {harm.text}")
        for seconds, finding in first_findings(trial, harm):
            lines.append("{:.1f} s later, {kind} [{member}]: {cause}".format(seconds, **finding))
    if trial.defect:
        lines.append(f"DEFECT: {trial.defect}")
    return "\n    ".join(lines)


def summary(trials: Sequence[Trial]) -> tuple[bool, str]:
    """Return whether the trials pass, and their totals.

    Shares are of the harmful trials, which must be at least half. A sample too small for its share
    may have one mistake of that kind.
    """
    count = [mark for trial in trials for mark in marks(trial)].count
    harmful, defects = len(trials) - count("harmless"), sum(bool(one.defect) for one in trials)
    passes = (
        2 * harmful >= len(trials) > 0
        and not (defects or count("undetected"))
        and count("wrong member") <= max(1, harmful * WRONG_MEMBER_PERCENT // 100)
        and count("wrong cause") <= max(1, harmful * WRONG_CAUSE_PERCENT // 100)
    )
    totals = [f"{count(mark)} {mark}" for mark in ("undetected", "wrong member", "wrong cause")]
    totals += [f"{defects} defects"]
    totals += [f"{sum(bool(_earlier(one)) for one in trials)} with a warning before the fault"]
    return passes, f"{len(trials)} trials, {harmful} harmful: {', '.join(totals)}"
