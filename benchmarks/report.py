"""Formats benchmark results, and fills the tables of docs/benchmarks.md with them.

The page marks the place of each table with the comments `<!-- NAME -->` and `<!-- end -->`. A
benchmark calls `publish`, which saves its result in build/benchmarks/NAME.json and fills that
place. `python -m benchmarks.report` fills the page again from all saved results.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from benchmarks import pairs, results

PAGE: Final = results.ROOT / "docs" / "benchmarks.md"
SPREAD_WORDS: Final = "Each figure is the median of the rounds, with their range in parentheses."


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table whose first column is left-aligned and the others right-aligned."""
    lines = ["| " + " | ".join(head) + " |"]
    lines.append("|" + "|".join(["---"] + ["---:"] * (len(head) - 1)) + "|")
    lines += ["| " + " | ".join(row) + " |" for row in rows]
    return "\n".join(lines) + "\n"


def median(runs: Sequence[Mapping[str, Any]], name: str) -> float:
    """Return the median of the measurement `name` over several benchmark runs."""
    return pairs.spread([run[name] for run in runs]).median


def ratio(runs: Sequence[Sequence[Mapping[str, Any]]]) -> pairs.Spread:
    """Return the first server's throughput divided by the second's, over all pairs of runs."""
    subject, reference = ([run["ops_per_second"] for run in each] for each in runs)
    return pairs.spread(pairs.ratios(subject, reference))


def spread_text(found: pairs.Spread) -> str:
    """Format a ratio as "median (minimum to maximum)"."""
    return f"{found.median:.2f} ({found.least:.2f} to {found.greatest:.2f})"


def figure(number: float) -> str:
    """Format a measurement with two decimals below 10, one below 100, and otherwise none."""
    return f"{number:,.{2 if number < 10 else 1 if number < 100 else 0}f}"


def medians(runs: Sequence[Sequence[Mapping[str, Any]]], name: str) -> str:
    """Format each server's median of the measurement `name` as "first / second"."""
    return " / ".join(figure(median(each, name)) for each in runs)


def facts_line(facts: Mapping[str, Any]) -> str:
    """Return the report's sentence that describes the benchmark's machine and software versions."""
    versions = (
        f"{label} {text.removeprefix('etcd Version: ')}"
        for label, text in facts["versions"].items()
        if not label.startswith("trouped")
    )
    return (
        f"Measured on {facts['cpu']} ({facts['cores']} cores, "
        f"{facts['memory_bytes'] / 2**30:.0f} GiB) under Linux, using Python {facts['python']} "
        f"and {', '.join(versions) or 'no etcd'}.\n"
    )


def scale_section(result: Mapping[str, Any]) -> str:
    """Return the report of `make bench-scale`."""
    rows = []
    for name, unit, scale, digits in (
        ("first_start_seconds", "First start, ms", 1e3, 0),
        ("empty_start_seconds", "Start of an empty store, ms", 1e3, 0),
        ("full_start_seconds", "Start of the full store, ms", 1e3, 0),
        ("killed_start_seconds", "Start of the full store after SIGKILL, ms", 1e3, 0),
        ("empty_pss_bytes", "PSS idle, empty, MB", 1e-6, 0),
        ("filled_pss_bytes", "PSS right after the fill, MB", 1e-6, 0),
        ("idle_pss_bytes", "PSS idle, full, after a restart, MB", 1e-6, 0),
        ("read_pss_bytes", "PSS after random ranges, MB", 1e-6, 0),
        ("fill_per_second", "Puts a second of the fill", 1, 0),
        ("data_bytes", "Data directory, MB", 1e-6, 0),
    ):
        row = [unit]
        for server in result["servers"]:
            found = server[name]
            numbers = [each * scale for each in (found if isinstance(found, list) else [found])]
            row.append(", ".join(f"{number:,.{digits}f}" for number in sorted(numbers)))
        rows.append(row)
    return "\n".join(
        [
            "## A million keys\n",
            facts_line(result["facts"]),
            "This benchmark measures the startup time and memory of one member, first empty and "
            f"then filled with {result['keys']:,} keys with values of {result['value_bytes']} "
            "bytes. Startup time runs from the launch of the process until it answers a "
            "linearizable read, with a warm page cache. The servers take turns, and each kind of "
            f"restart is measured {result['rounds']} times.\n",
            "Memory is the PSS of all processes of the member, measured "
            f"{result['idle_seconds']:g} s after the last request. The random ranges in the table "
            f"are {result['ranges']:,} reads of one random key each, with 100 in flight.\n",
            table(["", *(server["label"] for server in result["servers"])], rows),
        ]
    )


def compaction_section(result: Mapping[str, Any]) -> str:
    """Return the report of `make bench-compaction`."""
    rows = []
    for server in result["servers"]:
        rounds = server["rounds"]
        before = [each["before_ms"] for each in rounds]
        during = [each["during_ms"] for each in rounds]
        best = min(rounds, key=lambda each: each["during_ms"] - each["before_ms"])
        rows.append(
            [
                server["label"],
                f"{server['saturation']:,.0f}",
                f"{server['rate']:,.0f}",
                ", ".join(f"{number:.1f}" for number in before),
                ", ".join(f"{number:.1f}" for number in during),
                f"{best['before_ms']:.1f} → {best['during_ms']:.1f}",
                ", ".join(f"{each['compaction_seconds']:.1f}" for each in rounds),
            ]
        )
    head = ["", "saturation op/s", "paced at op/s", "worst before, ms", "worst during, ms"]
    head += ["best round", "Compact took, s"]
    return "\n".join(
        [
            "## Puts while history is compacted\n",
            facts_line(result["facts"]),
            "This benchmark measures how much a compaction delays puts. Each round first writes "
            f"{result['revisions']:,} revisions of {result['keys']:,} keys. It then sends puts at "
            "a fixed rate, half of the server's maximum (saturation) throughput, with at most "
            f"{result['in_flight']} in flight. A put's latency counts from the time at which it "
            "was scheduled to be sent.\n",
            "While the puts continue, a physical Compact call removes all history. For each of "
            f"{len(result['servers'][0]['rounds'])} rounds, the table shows the slowest put in "
            f"the {result['window_seconds']:g} s before that call, and in the "
            f"{result['window_seconds']:g} s from the call on. The best round is the one in which "
            "the slowest put worsened least.\n",
            table(head, rows),
        ]
    )


def watch_floors(
    scenes: Mapping[str, Sequence[Sequence[Mapping[str, Any]]]],
) -> list[tuple[str, str, bool, str]]:
    """Check each scenario of the watch benchmark against its performance target.

    Returns one tuple per scenario: the measurement's name, the target as text, whether the target
    is met, and the measured values as text. Each value is the median over the scenario's runs.
    """
    found = []

    def middle(scene: str, name: str) -> list[float]:
        return [median(each, name) for each in scenes[scene]]

    if "latency" in scenes:
        ours, theirs = middle("latency", "p50_ms")
        said = f"latency: p50 {ours:.2f} ms against {theirs:.2f}"
        found.append(("p50_ms", "at most 2 x etcd's", ours <= 2 * theirs, said))
    if "fan-out" in scenes:
        ours, theirs = middle("fan-out", "events_per_second")
        said = f"fan-out: {ours:,.0f} events/s against {theirs:,.0f}"
        found.append(("events_per_second", "at least 0.5 x etcd's", ours >= theirs / 2, said))
    if "idle" in scenes:
        ours = middle("idle", "ratio")[0]
        said = f"idle: {ours:.2f} of the puts without watchers"
        found.append(("ratio", "at least 0.9", ours >= 0.9, said))
    if "catch-up" in scenes:
        before = middle("catch-up", "before_p99_ms")[0]
        during = middle("catch-up", "meanwhile_p99_ms")[0]
        said = f"catch-up: p99 {during:.1f} ms, {before:.1f} before"
        found.append(("meanwhile_p99_ms", "at most 2 x before", during <= 2 * before, said))
    return found


def watch_section(result: Mapping[str, Any]) -> str:
    """Return the report of `make bench-watch`."""
    scenes = result["scenes"]
    floors = {
        name: text if met else f"{text}: NOT MET" for name, text, met, _ in watch_floors(scenes)
    }
    rows = []
    for scene, title, name, digits in (
        ("latency", "1,000 watchers, 1,000 puts/s: put to event, p50, ms", "p50_ms", 2),
        ("latency", "the same, p99, ms", "p99_ms", 2),
        ("fan-out", "100 watchers of all puts: events/s", "events_per_second", 0),
        ("fan-out", "the same, puts/s meanwhile", "puts_per_second", 0),
        ("idle", "10,000 idle watchers: puts/s, with / without", "ratio", 2),
        ("idle", "memory of an idle watcher of trouped's, bytes", "bytes_per_watcher", 0),
        ("catch-up", "100 watchers catch up: p99 of puts before, ms", "before_p99_ms", 2),
        ("catch-up", "p99 of puts meanwhile, ms", "meanwhile_p99_ms", 2),
        ("catch-up", "caught up after, s", "caught_up_seconds", 1),
    ):
        if scene in scenes:
            rows.append([title, *_figures(scenes[scene], name, digits), floors.get(name, "")])
    if "idle" in scenes:  # etcd's idle watchers fit in the free space of its heap
        next(row for row in rows if row[0].startswith("memory"))[2] = "not measurable"
    incomplete = sum(
        not run.get("complete", True) for runs in scenes.values() for each in runs for run in each
    )
    return "\n".join(
        [
            "## Watchers\n",
            facts_line(result["facts"]),
            "This benchmark measures four scenarios: event latency, fan-out to many watchers, "
            f"the cost of idle watchers, and watchers that catch up from {result['history']:,} "
            f"revisions back. Each scenario runs on a fresh member, in {result['rounds']} rounds "
            f"of {result['seconds']:g} s in which the servers take turns. {SPREAD_WORDS}\n",
            table(["", *result["labels"], "floor"], rows),
            "The benchmark also checks that every watcher receives all its events before a "
            f"timeout. Number of runs that failed this check: {incomplete}.\n",
        ]
    )


def leases_section(result: Mapping[str, Any]) -> str:
    """Return the report of `make bench-leases`."""
    scenes = result["scenes"]
    rows = []
    for scene, title, name, scale, digits in (
        ("kept", "grants/s", "grants_per_second", 1, 0),
        ("kept", "memory of a lease, bytes", "bytes_per_lease", 1, 0),
        ("kept", "PSS with all of them, MB", "steady_pss_bytes", 1e-6, 0),
        ("kept", "CPU of steady keep-alives, % of a core", "steady_cpu_percent", 1, 1),
        ("kept", "steady keep-alive p50, ms", "steady_p50_ms", 1, 2),
        ("kept", "steady keep-alive p99, ms", "steady_p99_ms", 1, 2),
        ("kept", "keep-alives/s, as fast as it goes", "fast_per_second", 1, 0),
        ("kept", "CPU of one of those, µs", "fast_us_per_renewal", 1, 1),
        ("kept", "leases lost", "lost", 1, 0),
        ("expiring", "puts/s meanwhile", "puts_per_second", 1, 0),
        ("expiring", "expired late by, p50, ms", "late_p50_ms", 1, 0),
        ("expiring", "expired late by, p99, ms", "late_p99_ms", 1, 0),
        ("expiring", "expired late by, at most, ms", "late_max_ms", 1, 0),
        ("expiring", "expired more than 1 s late", "over_a_second", 1, 0),
        ("expiring", "expired early", "early", 1, 0),
        ("expiring", "never expired", "never", 1, 0),
    ):
        if scene in scenes:
            rows.append([title, *_figures(scenes[scene], name, digits, scale)])
    per_second = result["leases"] * 3 / result["kept_ttl"]
    return "\n".join(
        [
            "## Leases\n",
            facts_line(result["facts"]),
            f"The first scenario measures keep-alives. It grants {result['leases']:,} leases with "
            f"a TTL of {result['kept_ttl']} s. For {result['kept_seconds']:g} s it renews each "
            f"lease three times per TTL (a steady {per_second:,.0f} keep-alives/s), and then it "
            "renews them as fast as possible.\n",
            "The second scenario measures expiry under a load of 1,000 puts in flight. It grants "
            f"{result['expiring']:,} leases, {result['expiring_per_second']:g} per second, each "
            f"with one key and a TTL of {result['expiring_ttl']} s. A lease is due to expire one "
            "TTL after the response to its grant. Its lateness is the time from that moment "
            "until a watcher sees its key deleted.\n",
            f"Every round of a scenario runs on a fresh member. {SPREAD_WORDS}\n",
            table(["", *result["labels"]], rows),
        ]
    )


def _figures(
    runs: Sequence[Sequence[Mapping[str, Any]]], name: str, digits: int, scale: float = 1.0
) -> list[str]:
    """Return one table cell per server for the measurement `name`, as "median (min to max)".

    The values are multiplied by `scale`. The range is omitted if the server has only one run.
    """
    found = []
    for each in runs:
        spread = pairs.spread([run[name] * scale for run in each])
        text = f"{spread.median:,.{digits}f}"
        if len(each) > 1:
            text += f" ({spread.least:,.{digits}f} to {spread.greatest:,.{digits}f})"
        found.append(text)
    return found


def put(page: str, name: str, text: str) -> str:
    """Return the page with `text` in the place marked `name`. Raises LookupError without one."""
    place = re.search(rf"^<!-- {re.escape(name)} -->\n(.*?)^<!-- end -->$", page, re.M | re.S)
    if place is None:
        raise LookupError(f"add the lines <!-- {name} --> and <!-- end --> to {PAGE.name}")
    return f"{page[: place.start(1)]}\n{text.strip()}\n\n{page[place.end(1) :]}"


def save(name: str, result: Mapping[str, Any], text: str, folder: Path = results.FOLDER) -> str:
    """Save a result with its table `text`, and return the text as the page will show it.

    If the result has "facts" (see `results.facts`), a line about the machine follows the table.
    """
    if "facts" in result:
        text = f"{text.strip()}\n\n{facts_line(result['facts'])}"
    results.save(name, {**result, "table": text}, folder)
    return text


def publish(
    name: str,
    result: Mapping[str, Any],
    text: str,
    folder: Path = results.FOLDER,
    target: Path = PAGE,
) -> None:
    """Save a result with its table `text`, and put the table in the place marked `name`."""
    text = save(name, result, text, folder)
    target.write_text(put(target.read_text(), name, text))


def write(folder: Path = results.FOLDER, target: Path = PAGE) -> None:
    """Fill the page from all saved results. A table without a result is left unchanged."""
    page = target.read_text()
    for name, result in results.load(folder).items():
        if "table" in result:
            page = put(page, name, result["table"])
    target.write_text(page)


if __name__ == "__main__":
    write()
